"""The arguments of FT.AGGREGATE as a list of steps. They can be parsed without the schema, which a proxy does not have."""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.search.aggregation.expressions import check_token_count, compile_expression
from hypercache.search.aggregation.limits import (
    AGGREGATION_TIMEOUT_SECONDS,
    CURSOR_IDLE_MAX_SECONDS,
    CURSOR_READ_COUNT,
    EXPRESSIONS_MAX_BYTES,
    PROPERTIES_MAX_COUNT,
    SAMPLE_MAX_COUNT,
    SORTED_ROWS_COUNT,
    STEPS_MAX_COUNT,
)
from hypercache.search.aggregation.reducers import REDUCERS, Reduce
from hypercache.search.aggregation.workspace import Budget
from hypercache.search.arguments import Arguments, parse_number, quoted, unsupported
from hypercache.search.limits import FIELDS_MAX_COUNT, RETURN_MAX_BYTES
from hypercache.search.request import Request, parse_query_option, start_request

if TYPE_CHECKING:
    from collections.abc import Sequence

SCORE: Final = b"__score"


class Apply(msgspec.Struct, tag=True):
    """APPLY, or FILTER if it has no name."""

    expression: bytes
    name: bytes | None = None
    properties: list[bytes] = []  # those that the expression reads


class Group(msgspec.Struct, tag=True):
    """GROUPBY."""

    properties: list[bytes]
    reducers: list[Reduce]


class Sort(msgspec.Struct, tag=True):
    """SORTBY. Each key is a property and whether it is descending. Later steps need only ``count`` rows, unless it is None."""

    keys: list[tuple[bytes, bool]]
    count: int | None = None


class Limit(msgspec.Struct, tag=True):
    """LIMIT, or the MAX of SORTBY."""

    offset: int
    count: int


Step = Apply | Group | Sort | Limit


class Aggregation(msgspec.Struct):
    """One aggregation. A `Sort` or a `Group` comes before the first `Limit`, and there is at least one of them."""

    request: Request
    steps: list[Step] = []
    loaded: dict[bytes, bytes] = {}  # the field or path for each name, from LOAD
    loads_all: bool = False
    inputs: list[bytes] = []  # the properties that steps read, and that no earlier step has computed
    read_count: int = 0  # with WITHCURSOR, the rows of one reply
    idle_seconds: float = CURSOR_IDLE_MAX_SECONDS

    @property
    def split(self) -> int:
        """The position of the step that combines the rows of all primaries."""
        return next(position for position, step in enumerate(self.steps) if not isinstance(step, Apply))

    @property
    def is_stream(self) -> bool:
        """Whether each row depends only on its document, and the rows are in key order."""
        return self.steps[self.split :] == [Sort([])]


def properties_of(step: Step) -> list[bytes]:
    """Return the properties that a step reads."""
    if isinstance(step, Group):
        return [*step.properties, *(name for each in step.reducers for name in (each.source, each.by) if name is not None)]
    return step.properties if isinstance(step, Apply) else [name for name, _ in step.keys] if isinstance(step, Sort) else []


def parse_aggregation(args: Sequence[bytes], resp: int) -> Aggregation:
    """Parse the arguments after the command name. Raises CommandError."""
    plan, arguments = Aggregation(start_request("FT.AGGREGATE", args, resp)), Arguments(args[2:])
    plan.request.timeout = AGGREGATION_TIMEOUT_SECONDS
    count = 0
    while arguments:
        known, is_load = len(plan.steps), arguments.peek() == "LOAD"
        _parse_option(arguments, plan)
        count += is_load + sum(1 + len(each.reducers) if isinstance(each, Group) else 1 for each in plan.steps[known:])
        _check_step_count(count)
    _check_expressions(plan)
    plan.steps = _arranged(plan.steps)
    _find_inputs(plan)
    names = [*plan.loaded, *plan.loaded.values(), *plan.inputs]
    if len({*plan.loaded, *plan.inputs}) > FIELDS_MAX_COUNT or sum(map(len, set(names))) > RETURN_MAX_BYTES:
        raise CommandError(f"ERR an aggregation can load at most {FIELDS_MAX_COUNT} fields, with names of {RETURN_MAX_BYTES} bytes")
    return plan


def _check_step_count(count: int) -> None:
    if count > STEPS_MAX_COUNT:
        raise CommandError(f"ERR an aggregation can have at most {STEPS_MAX_COUNT} steps and reducers")


def _parse_option(arguments: Arguments, plan: Aggregation) -> None:
    match option := arguments.keyword():
        case "LOAD":
            _parse_load(arguments, plan)
        case "APPLY":
            expression = arguments.take(option)
            plan.steps.append(Apply(expression, arguments.take("AS") if arguments.accept("AS") else expression))
        case "FILTER":
            plan.steps.append(Apply(arguments.take(option)))
        case "GROUPBY":
            plan.steps.append(_parse_group(arguments))
        case "SORTBY":
            plan.steps.append(_parse_sort(arguments))
        case "LIMIT":
            limit = Limit(arguments.count("the offset of LIMIT"), arguments.count("the count of LIMIT"))
            if limit.offset and not limit.count:
                raise CommandError("ERR The `offset` of the LIMIT must be 0 when `num` is 0")
            plan.steps.append(limit)
        case "ADDSCORES":
            plan.request.has_scores = True
        case "WITHCURSOR":
            plan.read_count = CURSOR_READ_COUNT
            while arguments.peek() in ("COUNT", "MAXIDLE"):
                if arguments.keyword() == "COUNT":
                    plan.read_count = arguments.count("COUNT") or CURSOR_READ_COUNT
                else:
                    plan.idle_seconds = min(arguments.count("MAXIDLE") / 1000, CURSOR_IDLE_MAX_SECONDS) or CURSOR_IDLE_MAX_SECONDS
        case "REDUCE":
            raise CommandError("ERR REDUCE must follow GROUPBY")
        case _:
            if not parse_query_option(option, arguments, plan.request, AGGREGATION_TIMEOUT_SECONDS):
                raise unsupported(f"the FT.AGGREGATE option {option}")


def _property(argument: bytes) -> bytes:
    return argument.removeprefix(b"@")


def _parse_load(arguments: Arguments, plan: Aggregation) -> None:
    """Fields are loaded before the first step, wherever LOAD is."""
    if any(isinstance(each, Group) for each in plan.steps):
        raise CommandError("ERR LOAD cannot follow GROUPBY")
    if arguments.accept("*"):
        plan.loads_all = True
        return
    fields, computed = Arguments(arguments.counted("LOAD")), {each.name for each in plan.steps if isinstance(each, Apply)}
    while fields:
        source = _property(fields.take("LOAD"))
        name = fields.take("AS") if fields.accept("AS") else source
        if name in computed:
            raise CommandError(f"ERR LOAD cannot follow the APPLY that sets {quoted(name)}")
        plan.loaded.setdefault(name, source)


def _check_property_count(count: int, option: str) -> None:
    if count > PROPERTIES_MAX_COUNT:
        raise CommandError(f"ERR {option} can have at most {PROPERTIES_MAX_COUNT} properties")


def _parse_group(arguments: Arguments) -> Group:
    group = Group(list(map(_property, arguments.counted("GROUPBY"))), [])
    _check_property_count(len(group.properties), "GROUPBY")
    names = set(group.properties)
    while arguments.accept("REDUCE"):
        clause = _parse_reducer(arguments)
        if clause.name in names:
            raise CommandError(f"ERR Property {quoted(clause.name)} specified more than once")
        names.add(clause.name)
        group.reducers.append(clause)
        _check_step_count(len(group.reducers))
    return group


def _parse_reducer(arguments: Arguments) -> Reduce:
    function = arguments.keyword("REDUCE")
    if function not in REDUCERS:
        raise unsupported(f"the reducer {function}")
    given = arguments.counted(function)
    generated = (b"__generated_alias" + function.encode() + b",".join(map(_property, given))).lower()
    clause, values = Reduce(function, arguments.take("AS") if arguments.accept("AS") else generated), Arguments(given)
    if function != "COUNT":
        clause.source = _property(values.take(function))
    if function == "QUANTILE":
        clause.number = parse_number(values.take("the quantile"), "the quantile")
        if clause.number > 1:
            raise CommandError("ERR the quantile must be between 0 and 1")
    elif function == "RANDOM_SAMPLE":
        clause.number = float(values.count("the size of the sample"))
        if clause.number > SAMPLE_MAX_COUNT:
            raise CommandError(f"ERR a sample can have at most {SAMPLE_MAX_COUNT} values")
    elif function == "FIRST_VALUE" and values.accept("BY"):
        clause.by = _property(values.take("BY"))
        clause.is_descending = not values.accept("ASC") and values.accept("DESC")
    if values:
        raise CommandError(f"ERR Bad arguments for {function}: {quoted(values.take(function))} is not expected")
    return clause


def _parse_sort(arguments: Arguments) -> Sort:
    sort, keys = Sort([]), Arguments(arguments.counted("SORTBY"))
    while keys:
        sort.keys.append((_property(keys.take("SORTBY")), not keys.accept("ASC") and keys.accept("DESC")))
        _check_property_count(len(sort.keys), "SORTBY")
    if arguments.accept("MAX"):
        sort.count = arguments.count("MAX") or None
    return sort


def _check_expressions(plan: Aggregation) -> None:
    steps, tokens = [each for each in plan.steps if isinstance(each, Apply)], 0
    if sum(len(each.expression) for each in steps) > EXPRESSIONS_MAX_BYTES:
        raise CommandError(f"ERR the expressions of an aggregation can have at most {EXPRESSIONS_MAX_BYTES} bytes")
    for step in steps:
        expression = compile_expression(step.expression, plan.request.parameters, Budget())
        step.properties = list(dict.fromkeys(expression.properties))
        tokens += expression.tokens
        check_token_count(tokens)


def _arranged(steps: list[Step]) -> list[Step]:
    """Apply Redis's rules for SORTBY and LIMIT to the steps between each two groupings, and set `Sort.count`."""
    result: list[Step] = []
    section: list[Step] = []
    for step in steps:
        if isinstance(step, Group):
            result += [*_arranged_section(section), step]
            section = []
        else:
            section.append(step)
    result += _arranged_section(section)
    first = next((position for position, step in enumerate(result) if not isinstance(step, Apply)), len(result))
    if first == len(result) or isinstance(result[first], Limit):
        result.insert(first, Sort([]))
    for position, step in enumerate(result):
        if isinstance(step, Sort):
            cut = next((each for each in result[position + 1 :] if not isinstance(each, Apply) or each.name is None), None)
            step.count = cut.offset + cut.count if isinstance(cut, Limit) else None
    return result


def _arranged_section(steps: list[Step]) -> list[Step]:
    """As in Redis, SORTBY, MAX and LIMIT are one step at the place of the first, and a later count replaces an earlier one."""
    applies: list[Step] = []
    keys: list[tuple[bytes, bool]] = []
    position = count = None
    offset = 0
    for step in steps:
        if isinstance(step, Limit):
            offset, count = step.offset, step.count
        elif not isinstance(step, Sort):
            applies.append(step)
            continue
        elif keys and step.keys:
            raise CommandError("ERR Multiple SORTBY steps are not allowed: sort by several properties in one step")
        elif step.keys or step.count:
            keys = keys or step.keys
            count = step.count if step.count and count != 0 else count  # LIMIT 0 0 always only counts
            # Redis refuses to sort by a property that is computed after an earlier LIMIT.
            names = {name for name, _ in step.keys}
            if any(isinstance(each, Apply) and each.name in names for each in applies[position:]):
                position = len(applies)
        else:
            continue  # SORTBY 0
        position = len(applies) if position is None else position
    if position is None:
        return applies
    limit = Limit(offset, SORTED_ROWS_COUNT if count is None else count)
    return [*applies[:position], *([Sort(keys)] if keys else []), limit, *applies[position:]]


def _find_inputs(plan: Aggregation) -> None:
    computed: set[bytes] = set()
    inputs: dict[bytes, None] = {}
    is_grouped = False
    for step in plan.steps:
        for name in properties_of(step):
            if name not in computed:
                if is_grouped:
                    raise CommandError(f"ERR Property {quoted(name)} not loaded nor in pipeline")
                inputs[name] = None
        if isinstance(step, Group):
            computed, is_grouped = {*step.properties, *(each.name for each in step.reducers)}, True
        elif isinstance(step, Apply) and step.name is not None:
            computed.add(step.name)
    plan.inputs = list(inputs)
