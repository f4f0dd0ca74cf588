"""Adds a row to a KeeperMap from a new embedded ClickHouse, and prints the table's sum: keeper_map.py CONFIG NUMBER"""

import sys
import tempfile

from chdb.session import Session

config, number = sys.argv[1:]
with tempfile.TemporaryDirectory() as folder, Session(f"{folder}?config-file={config}") as session:
    session.query("create database shop engine = Atomic")
    session.query("create table shop.t (key UInt32, n UInt32) engine = KeeperMap('/t') primary key key")
    session.query(f"insert into shop.t values ({number}, {number})")
    print(session.query("select sum(n) from shop.t"))
