"""The link settings of the remote port, which has credentials of its own."""

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from hypercache.config import ClusterSettings, CompressionSettings, RateSettings
from hypercache.errors import ConfigurationError
from hypercache.net.addresses import advertised_address
from hypercache.net.auth.keyfile import read_keys
from hypercache.net.endpoints import endpoint_string
from hypercache.net.tls.pem import read_bundle

if TYPE_CHECKING:
    from hypercache.config import Settings

_SEPARATE = "or the other cluster could join this one"


def has_remote_port(settings: Settings) -> bool:
    """Return whether ``remote.listen`` is on. Raises ConfigurationError if it is invalid."""
    return endpoint_string(settings.remote.listen, "remote.listen") is not None


def remote_link_settings(settings: Settings) -> Settings:
    """Return settings whose sections for the cluster port describe the remote port. Raises ConfigurationError."""
    remote, security = settings.remote, settings.security
    if remote.advertise:
        advertised_address(remote.advertise, 1, "remote.advertise")
    if remote.key_file:
        _check_keys(settings)
    _check_authority(settings)
    auth, signing = "hmac" if remote.key_file else "none", security.signing or not settings.remote_tls.certificate
    return replace(
        settings,
        cluster=ClusterSettings(),
        cluster_tls=settings.remote_tls,
        security=replace(security, auth=auth, key_file=remote.key_file, signing=signing),
        compression=CompressionSettings(codec="zstd"),
        rate=RateSettings(),
    )


def _check_keys(settings: Settings) -> None:
    try:
        keys = {each.key for each in read_keys(Path(settings.remote.key_file))[0]}
    except ConfigurationError as error:
        raise ConfigurationError(f"remote.key_file: {error}") from None
    own: set[bytes] = set()
    with suppress(ConfigurationError):
        own = {each.key for each in read_keys(Path(settings.security.key_file))[0]} if settings.security.key_file else own
    if keys & own:
        raise ConfigurationError(f"remote.key_file must not have a key of security.key_file, {_SEPARATE}; run hypercache keygen")


def _check_authority(settings: Settings) -> None:
    """Refuse a remote port whose certificates would be enough to join the cluster."""
    remote, cluster = settings.remote_tls, settings.cluster_tls
    if not (remote.certificate and remote.ca and cluster.certificate and cluster.ca) or settings.security.auth == "hmac":
        return
    try:
        ours, theirs = (set(read_bundle("ca", each.ca).certificates) for each in (cluster, remote))
    except ConfigurationError:
        # The checks of each section report it.
        return
    if ours & theirs:
        raise ConfigurationError(f"remote_tls.ca must not have a CA of cluster_tls.ca, {_SEPARATE}; give it a CA of its own")
