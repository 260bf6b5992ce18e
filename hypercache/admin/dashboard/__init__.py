"""The dashboard on the admin port: its static files and its JSON API (docs/guide/dashboard.md)."""
