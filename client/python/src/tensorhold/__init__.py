"""Tensorhold: a parameter server that does not forget.

    import tensorhold
    with tensorhold.connect("127.0.0.1:7070") as client:
        print(client.model("bert"))
        weights = client.pull("bert")

`start_server` starts one that ends with this process.
`tensorhold.torch` has what PyTorch needs, `tensorhold.aio` the client for asyncio.
"""

from tensorhold import aio
from tensorhold._server import Server, start_server
from tensorhold._steps import StepRecord
from tensorhold.client import Client, Session, connect
from tensorhold.codecs import Codec
from tensorhold.engine_folder import EngineFolder
from tensorhold.errors import (
    AccessError,
    ClosedError,
    DamagedError,
    DeadlineError,
    ExistsError,
    InternalError,
    InvalidError,
    LimitError,
    Reason,
    SessionExpiredError,
    StaleError,
    StepError,
    TensorholdError,
    TlsError,
    UnavailableError,
    UnknownError,
    UnknownNameError,
)
from tensorhold.gradients import GradientCodec
from tensorhold.model import Model, Optimizer, Parameter, Quorum, Tensor
from tensorhold.serving import ModelSnapshot, ServingCopy
from tensorhold.tables import Table, TableSpec
from tensorhold.tls import TlsFiles
from tensorhold.versions import BlockChange, ModelCopy, TableCopy, Version, Versions
from tensorhold.worker import Worker

__version__ = "0.3.0"

__all__ = [
    "AccessError",
    "BlockChange",
    "Client",
    "ClosedError",
    "Codec",
    "DamagedError",
    "DeadlineError",
    "EngineFolder",
    "ExistsError",
    "GradientCodec",
    "InternalError",
    "InvalidError",
    "LimitError",
    "Model",
    "ModelCopy",
    "ModelSnapshot",
    "Optimizer",
    "Parameter",
    "Quorum",
    "Reason",
    "Server",
    "ServingCopy",
    "Session",
    "SessionExpiredError",
    "StaleError",
    "StepError",
    "StepRecord",
    "Table",
    "TableCopy",
    "TableSpec",
    "Tensor",
    "TensorholdError",
    "TlsError",
    "TlsFiles",
    "UnavailableError",
    "UnknownError",
    "UnknownNameError",
    "Version",
    "Versions",
    "Worker",
    "__version__",
    "aio",
    "connect",
    "start_server",
]
