"""The threads that connect the core to the application's code."""
