"""Tests of tables of labels, as people save them."""

import pytest

from heimdall.errors import CaptureError
from heimdall.evaluation.label_table import match_labels
from heimdall.evaluation.labels import Label
from heimdall.inputs.tasks.listing import Task
from heimdall.wire.geo import Point

HEAD = "task,latitude,longitude\n"
LABELS = {"007": Label(Point(coordinates=(7.5, 45.25)), None), "Tür": Label(Point(coordinates=(-3.5, 40.5)), None)}


@pytest.fixture
def match(tmp_path):
    """Return a function that matches a table's text with tasks of the given names."""

    def matched(text, names=tuple(LABELS), encoding="utf-8"):
        (tmp_path / "labels.csv").write_bytes(text.encode(encoding))
        return match_labels(tmp_path / "labels.csv", [Task(name, f"s3://iq/sessions/{name}", (), 0) for name in names])

    return matched


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (f"{HEAD}007,45.25,7.5\nTür,40.5,-3.5\n", "utf-8"),
        ("Task ID;Lat;Lon\r\n7;45,25;7,5\r\nTür;40,5;-3,5\r\n;;\r\n", "utf-8-sig"),
        ("session_id\ttx_lat\ttx_lon\r\n007\t45.25\t7.5\r\nTür\t40.5\t-3.5\r\n", "utf-16"),
        ('Drive of May\n\nlongitude , latitude , name\n7.5 , 45.25 , 007 \n-3.5, 40.5, "Tür"\n', "utf-8"),
        (f",{HEAD}0,7.0,45.25,7.5\n1,tu\N{COMBINING DIAERESIS}r,40.5,-3.5\n", "utf-8"),
        (f"id,{HEAD}7,Tür,40.5,-3.5\n8,'007,45.25,7.5\n", "utf-8"),
        ("id,path,lat,lon\n7,sessions/Tür,40.5,-3.5\n8,sessions/007,45.25,7.5\n", "utf-8"),
        (f"{HEAD}sessions/007/,45°15'N,7°30'E\ns3://iq/sessions/Tür,40.5 N,3.5 W\n", "utf-8"),
        (f"{HEAD}007,45.25,7.5\n007,45.250,7.50\n{HEAD}Tür,40.5,-3.5\nlater,,\n", "utf-8"),
    ],
    ids=["clean", "Excel", "Unicode Text", "by hand", "pandas", "row numbers", "id and path", "paths", "joined"],
)
def test_table_as_people_save_it_gives_the_same_labels(match, text, encoding):
    """No row is left over."""
    assert match(text, encoding=encoding) == (LABELS, [])


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (f"{HEAD}007,45.25,7.5\n007,45.26,7.5\n", "line 3: the task 007 has another label in line 2"),
        (f"{HEAD}007,45.25,7.5\n7,45.26,7.5\n", "line 3: the task 007 has another label in line 2"),
        (f"{HEAD}007,45,25,7,5\n", "decimal commas"),
        ("task,lat,lon,note\n007,45.25,7,5\n", "line 2: .*decimal commas"),
        ("task,lat,lon,block,sigma_m\n007,45,2,7,5\n", "line 2: .*decimal commas"),
        ("task,lat,lon,note\n007,45,2,7.5\n", "line 2: .*decimal commas"),
        ('task,lat,lon,note\n007,45.25,7.5,"roof\nTür,40.5,-3.5,x\n', "line 2: a quotation mark"),
        ('task,lat,lon,note\n007,45.25,7.5,"\nTür,40.5,-3.5,"\n', "line 2: a quotation mark"),
        (f"{HEAD}007,45.25,\n", "line 2: no longitude"),
        (f"{HEAD},45.25,7.5\n", "line 2: no task"),
        (f"{HEAD}007,NaN,7.5\n", "line 2: no latitude"),
        (f"{HEAD}007,NaN,NaN\n", "it contains no position"),
        (f"{HEAD}007,unknown,unknown\n", "line 2: latitude"),
        (f"{HEAD}007,145.25,7.5\n", "line 2: .*latitude"),
        (f"{HEAD}2.02601E+13,45.25,7.5\n", "a spreadsheet has rounded"),
        (f"{HEAD}other/007,45.25,7.5\n", "none of its rows names a task. It has other/007, but the tasks are 007, Tür"),
        ("task,lat,lon,true_lat,true_lon\n007,45.3,7.4,45.25,7.5\n", "two columns state the latitude"),
        ("task,lat,lon,sigma_m\n007,45.25,7.5,-1\n", "sigma_m must be zero or more"),
        ("run,latitude,longitude\n007,45.25,7.5\n", "it has no task"),
        (f"{HEAD}007,0,0.0\n", "line 2: 0, 0 stands for an unknown position"),
        ("id,latitude,longitude\n7,45.25,7.5\n", "none of its rows names a task"),
        (HEAD, "it contains no position"),
    ],
)
def test_faulty_table_is_refused_with_its_cause(match, text, words):
    """The message names the line, if the fault is in one."""
    with pytest.raises(CaptureError, match=words):
        match(text)


@pytest.mark.parametrize("missing", ["", "NA", "N/A", "#N/A", "<NA>", "NaN", "nan", "null", "NULL", "None"])
def test_missing_value_is_an_empty_cell(match, missing):
    """That holds for the optional columns too, but not for a task's name."""
    text = f"task,lat,lon,block,sigma_m\nNA,45.25,7.5,{missing},{missing}\n008,{missing},{missing},roof,{missing}\n"
    assert match(text, ["NA", "008"]) == ({"NA": LABELS["007"]}, [])


def test_whole_degrees_and_notes_of_several_lines_are_read(match):
    """They resemble a decimal comma and a stray quotation mark."""
    note = '"roof\nVia Po 1, Turin, Piedmont, Italy, Europe"'
    labels, _ = match(f"task,lat,lon,block,note\n007,45,7.5,3,{note}\nTür,40,3,a,\n")
    assert [label.truth.coordinates for label in labels.values()] == [(7.5, 45), (3, 40)]


def test_loose_name_must_fit_only_one_task(match):
    """An exact name takes precedence, and a path tells equal names apart."""
    with pytest.raises(CaptureError, match="7 may mean the tasks 007, 07"):
        match(f"{HEAD}7,45.25,7.5\n", ["007", "07"])
    assert list(match(f"{HEAD}7,45.25,7.5\n", ["007", "7"]).labels) == ["7"]
    assert list(match(f"{HEAD}may/7,45.25,7.5\n", ["april/7", "may/7"]).labels) == ["may/7"]


def test_optional_columns_and_rows_without_a_task(match):
    """A length may have another unit."""
    labels, unused = match("task,lat,lon,block,sigma (km)\n007,45.25,7.5,roof,0.5\n8,45.0,7.0,,\n")
    assert (labels, unused) == ({"007": Label(LABELS["007"].truth, "roof", 500.0)}, ["8"])
