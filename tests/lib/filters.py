"""Filters that `streamit consume` and the console must understand alike."""

RECORDS = [
    {"value": '{"s": "PAID", "city": "New York", "first name": "a && b", "to": {"a": 1, "b": [2, 3]}}'},
    {"value": '{"s": "OR", "city": "Oslo or Bergen (N)", "first name": "AT&T"}'},
]

# A filter, and the offsets of its matches.
ACCEPTED = {
    "value.city=New York && value.s=PAID": [0],
    "value.s=OR": [1],
    'value.city="Oslo or Bergen (N)"': [1],
    'value."first name"="a && b" && value.s!=OR': [0],
    'value."first name"~AT&T': [1],
    'value.to={"a": 1, "b": [2, 3]}': [0],
    'value~"\\"s\\": \\"OR\\""': [1],
    "value.city~ && value.city!=north order": [0, 1],
}

# The mistake is at the ^, which is not part of the filter.
REFUSED = [
    "value.s=PAID ^|| value.s=NEW",
    "value.s=PAID^|NEW",
    "value.s=PAID ^and value.n=1",
    "value.s=Köln ^OR Bonn",
    "value.s=^not PAID",
    "value.s=PAID^&&value.n=1",
    "value.s=PAID ^& n",
    "value.s=PAID ^&&",
    "value.s=PAID && ^&& key=k",
    "value.s=PAID value.n^>1",
    "value.s=PAID,value.n^=1",
    "value.s=^(PAID)",
    "value.s=^'PAID'",
    "value.s=^ PAID",
    "value.s=PAID^  && key=k",
    'value.s=^"PAID',
    'value.s=^"\\u0000"',
    'value.s="PAID"^ or value.s="NEW"',
    "value.n^>1 or value.s=PAID",
    "value.n^ in 1 && key=k",
    "value.n=^>1",
    'value.^""=1',
    "^not value.s=PAID",
    "key=k && ^(value.s=PAID)",
]


def refusals():
    """Yield each refused filter, and the words that name the position of its mistake."""
    for marked in REFUSED:
        yield marked.replace("^", ""), f"at position {marked.index('^') + 1},"
