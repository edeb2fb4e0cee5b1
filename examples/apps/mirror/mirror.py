"""Mirrors a service into SQLite and logs each version. Stop it at any moment: the next run continues from there."""

import argparse
import contextlib
import sqlite3
import sys

import isx

TABLES = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
-- A deleted entity keeps its version and has no document, so that a repeated change cannot bring it back.
CREATE TABLE IF NOT EXISTS entities (key TEXT PRIMARY KEY, version INTEGER NOT NULL, document TEXT);
CREATE TABLE IF NOT EXISTS changes (key TEXT, version INTEGER, user TEXT, old TEXT, new TEXT, after_gap INTEGER);
CREATE TABLE IF NOT EXISTS position (cursor TEXT);
INSERT INTO position SELECT NULL WHERE NOT EXISTS (SELECT * FROM position);
"""


def apply(db: sqlite3.Connection, change: isx.VersionChange[isx.Object]) -> None:
    known = db.execute("SELECT version FROM entities WHERE key = ?", [change.key]).fetchone()
    if known and change.version <= known[0]:
        return  # Changes arrive at least once.
    if change.after_gap:
        print(f"gap: versions of {change.key!r} before {change.version} may be missing", file=sys.stderr)
    old, new = (None if document is None else isx.dumps(document) for document in (change.old, change.document))
    db.execute("REPLACE INTO entities VALUES (?, ?, ?)", [change.key, change.version, new])
    row = [change.key, change.version, change.user, old, new, change.after_gap]
    db.execute("INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?)", row)


def position(db: sqlite3.Connection) -> str | None:
    cursor: str | None = db.execute("SELECT cursor FROM position").fetchone()[0]
    return cursor


def follow(client: isx.Client, service: str, db: sqlite3.Connection) -> None:
    with client.service(service).watch_versions(begin="start", cursor=position(db)) as changes:
        for change in changes:
            apply(db, change)
            # One transaction holds the rows and the position. The first batch has a cursor only at its end.
            if change.cursor:
                db.execute("UPDATE position SET cursor = ?", [change.cursor])
                db.commit()


def mirror(client: isx.Client, service: str, db: sqlite3.Connection) -> None:
    db.executescript(TABLES)
    while True:
        try:
            follow(client, service, db)
        except isx.IsxError as error:
            db.rollback()
            # The service was dropped, or has reclaimed a delete that this mirror has not seen. After a restore,
            # the position is that of another cluster, which is a bad request.
            if position(db) is None or error.code not in ("ISX-1303", "ISX-1304"):
                raise
            print(f"gap: the position has expired, so the mirror starts again: {error}", file=sys.stderr)
            with db:
                db.execute("INSERT INTO changes (after_gap) VALUES (1)")
                db.execute("DELETE FROM entities")
                db.execute("UPDATE position SET cursor = NULL")


def main() -> None:
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    parser.add_argument("service")
    parser.add_argument("database", help="the SQLite file")
    arguments = parser.parse_args()
    try:
        with contextlib.suppress(KeyboardInterrupt), isx.Client(decimals=True) as client:
            mirror(client, arguments.service, sqlite3.connect(arguments.database))
    except (isx.IsxError, sqlite3.Error) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
