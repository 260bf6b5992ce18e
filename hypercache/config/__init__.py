"""Settings: their declarations, and how they are read from files, the environment and options.

`load_settings` parses a TOML string. `read_settings` reads all sources for a process, records the origin of each value, and reports
all invalid values at once.
"""

from hypercache.config.bounds import Spec
from hypercache.config.reading import Reading, given_settings, load_settings, names_in, read_settings
from hypercache.config.sections import (
    AdminSettings,
    ClusterSettings,
    CompressionSettings,
    EncodingSettings,
    LoadingSettings,
    MemorySettings,
    NodeSettings,
    PersistenceSettings,
    PluginSettings,
    ProxySettings,
    RaftSettings,
    RateSettings,
    RemoteSettings,
    ReplicationSettings,
    RespSettings,
    SecuritySettings,
    Settings,
    StorageSettings,
    TLSSettings,
    TracingSettings,
    setting_names,
)
from hypercache.config.toml import as_toml

__all__ = [
    "AdminSettings",
    "ClusterSettings",
    "CompressionSettings",
    "EncodingSettings",
    "LoadingSettings",
    "MemorySettings",
    "NodeSettings",
    "PersistenceSettings",
    "PluginSettings",
    "ProxySettings",
    "RaftSettings",
    "RateSettings",
    "Reading",
    "RemoteSettings",
    "ReplicationSettings",
    "RespSettings",
    "SecuritySettings",
    "Settings",
    "Spec",
    "StorageSettings",
    "TLSSettings",
    "TracingSettings",
    "as_toml",
    "given_settings",
    "load_settings",
    "names_in",
    "read_settings",
    "setting_names",
]
