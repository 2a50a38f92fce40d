"""Measures whether costs grow with the amount of stored data: python -m bench.scale

Each case is measured at a size and at ten times that size. Every module of this package that defines `CASES` is an
area, and needs no registration:

    def measure_first_page(keys: int) -> dict[str, float]:
        with start_cluster(nodes=1, drives=1) as cluster:
            cluster.create_bucket("bench")
            with cluster.fill() as filler:  # stops the cluster, and starts it again afterwards
                filler.add_objects("bench", generate_keys(keys))
            with cluster.connect() as s3, cluster.measure() as cost:
                s3.request_expecting_status("GET", "/bench", [("list-type", "2")])
        return {"CPU": cost.cpu_s * 1000}

    CASES = [
        Case(
            name="first-page",  # selected as AREA.first-page, or with the whole AREA
            counts="keys",
            sizes=Sizes(small=100, default=10_000, full=1_000_000),  # the smaller size of each pair
            measure=measure_first_page,
            figures=[Figure("CPU", "ms", max_ratio=2)],
        )
    ]

    frame.py     Case, Sizes and Figure, and the code that runs the cases and prints the table
    cluster.py   a real cluster, with S3 and admin clients and the CPU time of all its processes
    filler.py    writes objects, tombstones, versions and repair queue entries into the catalogs of stopped drives
    drive_replacement.py   replaces drives of a running cluster, and observes their rebuild

`small` is a smoke test, `default` takes about a minute for each area, and `full` reaches 10 million keys. Starting a
cluster of 4 nodes with 4 drives costs far more than one of a single drive, so use the smallest that shows the cost. A
case can also measure product code in its own process.
"""
