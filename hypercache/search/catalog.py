"""The indexes of one store on one node. They follow the definitions in the store's metadata, and the store's keys."""

from typing import TYPE_CHECKING, Final

from twisted.logger import Logger
from twisted.plugin import IPlugin
from zope.interface import implementer

from hypercache.commands import CommandError
from hypercache.interfaces import IKeyObserver, IMemoryReporter, IMetadataObserver, IModuleDeclaration, IStorePluginFactory
from hypercache.search.aggregation.workspace import Workspace
from hypercache.search.arguments import quoted
from hypercache.search.documents import read_content
from hypercache.search.index import Index
from hypercache.search.schema import ALL_KEYS, Schema, decode_definition
from hypercache.search.vector_support import require_numpy
from hypercache.stores import StoreView, state_of

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from hypercache.commands import Session

PLUGIN_NAME: Final = "search"
STORAGE_TIER_ERROR: Final = "ERR a store with a storage tier cannot have indexes, because its keys may not be in memory"

_log = Logger()


def no_such_index(name: bytes) -> CommandError:
    """Return the error for a missing index. Clients look for either of its two texts."""
    return CommandError(f"ERR no such index {quoted(name)}: Unknown index name")


@implementer(IKeyObserver)
class Indexer:
    """Keeps one index equal to the store's keys."""

    def __init__(self, view: StoreView, schema: Schema) -> None:
        self.view = view
        self.index = Index(schema)
        self.workspace = Workspace()
        self._hash_fields = [field.identifier for field in schema.fields.values()]
        self.subscription = view.subscribe(schema.prefixes, self)

    def keys_changed(self, keys: list[bytes]) -> Iterator[None]:
        """Index the current values of keys."""
        for key in keys:
            yield from self.index.update(key, read_content(self.view, self.index.schema, key, self._hash_fields))

    def reset(self) -> None:
        """Start again with an empty index."""
        self.view.run_in_steps(self.index.dispose())
        self.index = Index(self.index.schema)

    def close(self) -> None:
        """Stop following the store, and free the index."""
        self.subscription.cancel()
        self.view.run_in_steps(self.index.dispose())


@implementer(IMetadataObserver, IMemoryReporter)
class Catalog:
    """The state of the plug-in for one store."""

    def __init__(self, view: StoreView) -> None:
        self.view = view
        self.definitions: dict[bytes, bytes] = {}
        self.prefixes: dict[bytes, tuple[bytes, ...]] = {}  # of each definition, also if this node cannot build its index
        self._indexers: dict[bytes, Indexer] = {}
        self._errors: dict[bytes, str] = {}  # the error line for each index that this node cannot build

    def metadata_changed(self, entries: Mapping[bytes, bytes]) -> None:
        """Create and drop indexes."""
        for name in [name for name, definition in self.definitions.items() if entries.get(name) != definition]:
            del self.definitions[name], self.prefixes[name]
            if self._errors.pop(name, None) is None:
                self._indexers.pop(name).close()
        for name, definition in entries.items():
            if name not in self.definitions:
                self._create(name, definition)
                self.definitions[name] = definition

    def used_bytes(self) -> int:
        """Return the size of all indexes, with their aggregations and cursors."""
        return sum(each.index.used_bytes + each.workspace.used_bytes() for each in self._indexers.values())

    def count_cursors(self) -> int:
        """Return the number of open cursors of all indexes."""
        return sum(each.workspace.count_cursors() for each in self._indexers.values())

    def indexer(self, name: bytes) -> Indexer:
        """Look up an index. Raises CommandError if it does not exist, or if this node cannot answer from it."""
        if name not in self.definitions:
            raise no_such_index(name)
        if self.view.has_storage_tier:
            raise CommandError(STORAGE_TIER_ERROR)
        if name in self._errors:
            raise CommandError(self._errors[name])
        return self._indexers[name]

    def _create(self, name: bytes, definition: bytes) -> None:
        self.prefixes[name] = ALL_KEYS  # a definition that cannot be parsed may cover any key
        try:
            schema = decode_definition(definition)
            self.prefixes[name] = schema.prefixes
            if schema.has_vectors:
                require_numpy()
        except CommandError as error:
            self._errors[name] = error.line
            reason = error.line.removeprefix("ERR ")
            _log.error(
                "cannot build index {index} of store {store}: {reason}", index=quoted(name), store=self.view.name, reason=reason
            )
        else:
            self._indexers[name] = Indexer(self.view, schema)


def catalog_of(session: Session) -> Catalog:
    """Return the catalog of the selected store on this node."""
    catalog: Catalog = state_of(session, PLUGIN_NAME)
    return catalog


@implementer(IPlugin, IStorePluginFactory)
class CatalogFactory:
    """Gives each store a catalog."""

    name = PLUGIN_NAME

    def attach(self, store: StoreView) -> Catalog:
        """Return an empty catalog."""
        return Catalog(store)


@implementer(IPlugin, IModuleDeclaration)
class SearchModule:
    """The entry in MODULE LIST. Version 2.10 introduced INDEXMISSING and INDEXEMPTY; later ones would promise FT.HYBRID."""

    name = PLUGIN_NAME
    version = 21000
