"""`./tensorhold bench`: measures workloads beside what they are held against, and notes the results."""

import argparse
import signal
import subprocess
import sys
from dataclasses import replace

import report
import results
from against import against
from processes import CLASSES, ROOT, Failed
from workloads import MENU, SCRIPTS, Options, quick, script


def arguments() -> argparse.Namespace:
    menu = "\n".join(f"  {name:20} {what}" for name, what in {**{k: v[0] for k, v in MENU.items()}, **SCRIPTS}.items())
    parser = argparse.ArgumentParser(
        prog="tensorhold bench",
        description="Measures a workload beside what it is held against, and notes it in results.jsonl.",
        epilog=f"workloads:\n{menu}\n  {'quick':20} pull, push and small pulls in half a minute, beside the last recorded"
        f"\n  {'against':20} {against.__doc__}"
        f"\n  {'report':20} writes docs/performance.md out of the last results",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    default = Options()
    parser.add_argument("workload", nargs="?", choices=[*MENU, *SCRIPTS, "quick", "against", "report"], metavar="WORKLOAD")
    parser.add_argument("--seconds", type=float, default=default.seconds, help="of a repetition (%(default)s)")
    parser.add_argument("--repetitions", type=int, default=default.repetitions, help="(%(default)s)")
    parser.add_argument(
        "--warmup",
        type=float,
        default=default.warmup,
        help="seconds; under 8 Java is slower (%(default)s)",
    )
    parser.add_argument(
        "--transport",
        choices=["tcp", "uds", "tls"],
        default=default.transport,
        help="(%(default)s)",
    )
    parser.add_argument("--gib", type=float, default=default.gib, help="for load, export and restart (%(default)s)")
    parser.add_argument("--budget", default=default.budget, help="the server's memory, for the same (%(default)s)")
    parser.add_argument("--no-record", action="store_true", help="leave results.jsonl as it is")
    chosen, rest = parser.parse_known_args()
    if rest and chosen.workload not in (*SCRIPTS, "against"):
        parser.error(f"unknown arguments: {' '.join(rest)}")
    chosen.rest = rest
    if chosen.workload is None:
        parser.print_help()
        sys.exit(0)
    return chosen


def main() -> int:
    chosen = arguments()
    if chosen.workload == "report":
        report.write()
        return 0
    subprocess.run([f"{ROOT}/tensorhold", "--version"], check=True, stdout=subprocess.DEVNULL)  # builds if need be
    if not CLASSES.exists():
        raise Failed("the benches are not built: ./build")
    options = replace(
        Options(),
        **{name: getattr(chosen, name) for name in Options.__dataclass_fields__ if hasattr(chosen, name)},
    )
    if chosen.workload == "against":
        against(options, *chosen.rest)
        return 0
    if chosen.workload == "quick":
        line = quick()
        before = next(results.recorded("quick"), None)
        if before:
            text, warnings = results.compared(line, before)
            print(text)
            for warning in warnings:
                print(f"warning: slower than recorded: {warning}")
        else:
            print("no quick run is recorded yet: ./tensorhold bench quick, on a machine that does nothing else")
    elif chosen.workload in SCRIPTS:
        line = script(chosen.workload, chosen.rest)
    else:
        line = MENU[chosen.workload][1](options)
    print(results.table(line))
    if not chosen.no_record:
        results.append({"bench": chosen.workload, **line})
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that what was started ends too
    try:
        sys.exit(main())
    except Failed as failure:
        sys.exit(f"bench: {failure}")
    except subprocess.CalledProcessError as failure:
        sys.exit(f"bench: {' '.join(map(str, failure.cmd[:4]))} failed with {failure.returncode}")
    except KeyboardInterrupt:
        sys.exit(130)
