"""Test models that pass validation but misbehave on loud (high-amplitude) jobs."""

import sys

import onnx

from tests.support.models import write_model

LOUD, LOUD_DB = 300.0, 5.0
"""The signal amplitude that tests use to make these models fail, and the level in dB above which they fail.

Warm-up inputs and golden vectors stay below that level, so the models pass validation.
"""


def raising(path):
    """Write a model that raises an error on high-amplitude jobs."""
    return write_model(path, poison_above_db=LOUD_DB)


def _with_fault(path, output, operators, **contract):
    """Write a test model with one output passed through extra operators.

    `operators` is in ONNX text syntax. It must compute the tensor `faulty`. It can read the tensors `sound` (the
    original output) and `loud_jobs` (the number of high-amplitude jobs).
    """
    model = onnx.load(write_model(path, **contract))
    for node in model.graph.node:
        for names in (node.input, node.output):
            names[:] = ["sound" if name == output else name for name in names]
    fault = onnx.parser.parse_graph(f"""fault () => () {{
        loud_db = Constant <value_float = {LOUD_DB}> ()
        is_loud = Greater (mean, loud_db)
        counted = Cast <to = {onnx.TensorProto.INT64}> (is_loud)
        loud_jobs = ReduceSum <keepdims = 0> (counted)
        {operators}
        {output} = Identity (faulty)
    }}""")
    model.graph.node.extend(fault.node)
    onnx.save(model, path)
    return path


def giving(output, numerator, denominator=1.0, *, kind="sigma"):
    """Return a function that writes a model whose `output` is wrong for high-amplitude jobs.

    The wrong value is `numerator / denominator`, which allows infinity and NaN.
    """
    operators = f"""
        numerator = Constant <value_float = {numerator}> ()
        denominator = Constant <value_float = {denominator}> ()
        quotient = Div (numerator, denominator)
        loud_rows = Unsqueeze (is_loud, last)
        faulty = Where (loud_rows, quotient, sound)"""
    return lambda path: _with_fault(path, output, operators, uncertainty={"output": "sigma", "kind": kind})


def cutting(axis):
    """Return a function that writes a model whose output is too short along `axis` for high-amplitude jobs."""
    operators = f"""
        axes = Constant <value_ints = [{axis}]> ()
        ends = Constant <value_ints = [1000]> ()
        starts = Mul (loud_jobs, last)
        faulty = Slice (sound, starts, ends, axes)"""
    return lambda path: _with_fault(path, "position", operators)


def failing_in_batches(path):
    """Write a model that raises an error if a batch contains more than one high-amplitude job."""
    operators = """
        zeros = Constant <value_floats = [0.0, 0.0]> ()
        addend = Gather (zeros, loud_jobs)
        faulty = Add (sound, addend)"""
    return _with_fault(path, "sigma", operators)


def hanging(path):
    """Write a model that loops for days on high-amplitude jobs."""
    operators = """
        many = Constant <value_int = 1000000000000> ()
        rounds = Mul (loud_jobs, many)
        always = Equal (many, many)
        faulty = Loop (rounds, always, sound) <
            body = idle (int64 round, bool go, float[n, 2] before) => (bool again, float[n, 2] after) {
                again = Identity (go)
                after = Identity (before)
            }
        >"""
    return _with_fault(path, "sigma", operators)


def worker_that_on_failure(statement):
    """Return the command line of a worker that executes `statement` whenever ONNX inference fails.

    The statement can refer to the ONNX session as `session`.
    """
    program = f"""
import os, runpy
from heimdall.inference.model.session import OnnxSession
original = OnnxSession.run
def run(session, *arguments):
    try:
        return original(session, *arguments)
    except RuntimeError:
        {statement}
        raise
OnnxSession.run = run
runpy.run_module("worker", run_name="__main__")
"""
    return sys.executable, "-c", program
