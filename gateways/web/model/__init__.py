"""The state behind the web page, built from node responses. No sockets or clocks."""
