"""Models, their parameters, and what they are created from."""

from tensorhold._model import Model, Parameter, human
from tensorhold._specs import Optimizer, Quorum, Tensor, codec_of, dtype_of

__all__ = ["Model", "Optimizer", "Parameter", "Quorum", "Tensor", "codec_of", "dtype_of", "human"]
