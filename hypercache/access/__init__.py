"""Client authentication by plug-ins, and the audit log (docs/guide/authentication.md)."""

from hypercache.access._login import Credentials, Login
from hypercache.resp.acl._audit import AuditEvent

__all__ = ["AuditEvent", "Credentials", "Login"]
