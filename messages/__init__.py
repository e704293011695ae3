"""Messages, shared records and their encodings. This package imports no other part of Kvorum."""
