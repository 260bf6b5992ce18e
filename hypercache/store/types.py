"""Re-exports the value types of `hypercache.values` under the module name that storage backends import."""

from hypercache.values import STRING, Encoded, ValueType, decoded, encoded, register, type_coded, type_of

__all__ = ["STRING", "Encoded", "ValueType", "decoded", "encoded", "register", "type_coded", "type_of"]
