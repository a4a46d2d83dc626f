"""Integrations with third-party libraries. Each module requires its library to be installed."""
