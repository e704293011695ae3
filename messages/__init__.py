"""All messages and shared records, and their bytes. It imports no other part of Kvorum."""
