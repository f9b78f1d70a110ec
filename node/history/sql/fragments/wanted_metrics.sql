-- Pairs each requested metric with its index in `names`. An alias counts only if the exact name is missing.
if(
    empty({metrics:Array(String)}),
    arrayZip(names, arrayEnumerate(names)),
    arrayFilter(pair -> pair.2 > 0, arrayMap(
        (exact, other) -> (exact, toUInt32(indexOf(names, if(has(names, exact), exact, other)))),
        {metrics:Array(String)},
        {aliases:Array(String)}
    ))
)
