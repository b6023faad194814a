"""The catalog of a cluster: which models there are."""

from __future__ import annotations

import asyncio
import contextlib
import logging

from tensorhold._cluster import Attempts, Cluster
from tensorhold._hyper import Hyper, hyper_groups
from tensorhold._model import Model
from tensorhold._rates import warn_of_unchanged
from tensorhold._session import nonce
from tensorhold.errors import TensorholdError, UnknownError, _similar, error
from tensorhold.v1 import catalog_pb2, types_pb2

logger = logging.getLogger("tensorhold")

RENEWAL_SECONDS = 1.0
"""Between renewals of the lease on the name of a model that is being loaded."""


class Catalog:
    """Creates, finds, changes and deletes models."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._interrupted: catalog_pb2.CreateModelRequest | None = None
        """The last request for a new model, if its answer was not received."""

    async def create(self, spec: types_pb2.ModelSpec, loading: bool) -> Model:
        """Creates a model. A repetition of the last request, if that was interrupted, succeeds.

        Args:
            loading: hide it until `publish`.
        """
        request = catalog_pb2.CreateModelRequest(spec=spec, loading=loading)
        last, self._interrupted = self._interrupted, None
        request.nonce = last.nonce if last is not None else nonce()
        request.loader = request.nonce if loading else 0
        if request != last:
            request.nonce = nonce()
            request.loader = request.nonce if loading else 0
        try:
            created = await self._cluster.catalog("Catalog/CreateModel", request, types_pb2.Model)
        except (asyncio.CancelledError, ConnectionError):
            self._interrupted = request
            raise
        leases, model_id = self._cluster.leases, created.id
        if loading and model_id not in leases:
            leases[model_id] = asyncio.create_task(self._keep_loading(model_id, request.loader))
            leases[model_id].add_done_callback(lambda _: leases.pop(model_id))
        return self._model(created)

    def end_lease(self, model: Model) -> None:
        """Lets others take the name of a model that is not published; from any thread.

        It is not deleted: a call that has failed may have published it.
        """
        if (lease := self._cluster.leases.get(model.id)) is not None:
            lease.get_loop().call_soon_threadsafe(lease.cancel)

    async def _keep_loading(self, model_id: int, loader: int) -> None:
        """Renews the lease on the name of a model until it is published or deleted."""
        request = catalog_pb2.KeepLoadingRequest(model_id=model_id, loader=loader)
        answer = catalog_pb2.KeepLoadingResponse(loading=True)
        while answer.loading:
            await asyncio.sleep(RENEWAL_SECONDS)
            try:
                answer = await self._cluster.catalog("Catalog/KeepLoading", request, type(answer))
            except TensorholdError as failure:
                if not failure.retryable:  # it was deleted, or the servers know no leases
                    return

    async def publish(self, model: Model) -> Model:
        """Makes a model visible that was being loaded."""
        request = catalog_pb2.PublishModelRequest(model_id=model.id)
        return self._model(
            await self._cluster.catalog("Catalog/PublishModel", request, types_pb2.Model)
        )

    async def abandon(self, model: Model, why: BaseException) -> None:
        """Deletes a model whose loading has failed, and no other one of its name.

        Raises:
            ExistsError: MODEL_EXISTS, it has failed because another client has replaced the model.
        """
        self.end_lease(model)  # also if no server answers now
        request = catalog_pb2.DeleteModelRequest(
            name=model.name, loading=True, nonce=nonce(), model_id=model.id
        )
        try:
            replaced = (await self._described(model.name, loading=True)).id != model.id
            if not replaced:
                await self._cluster.catalog(
                    "Catalog/DeleteModel", request, catalog_pb2.DeleteModelResponse
                )
        except TensorholdError:  # `why` says more; what is left can be replaced
            return
        if replaced and isinstance(why, TensorholdError):
            raise error(
                "MODEL_EXISTS",
                f'another client has created a model named "{model.name}" meanwhile: choose '
                f"another name",
            ) from why

    async def set_optimizer(self, model: Model, hyper: Hyper) -> Model:
        """Changes hyper-parameters of a model."""
        groups = hyper_groups(model, hyper)
        request = catalog_pb2.SetOptimizerRequest(model_id=model.id, hyper=groups)
        changed = await self._cluster.catalog("Catalog/SetOptimizer", request, types_pb2.Model)
        made = self._cluster.changed_models[model.id] = self._model(changed)
        warn_of_unchanged(made, hyper)
        return made

    async def model(self, name: str, loading: bool) -> Model:
        """The model of a name; the error of an unknown one lists similar names."""
        try:
            return await self._described(name, loading)
        except KeyError as unknown:
            raise await self._with_similar(name, unknown) from None

    async def _with_similar(self, name: str, unknown: KeyError) -> TensorholdError:
        """The error of an unknown model, with the names of others that it may have meant."""
        answer = catalog_pb2.ListModelsResponse
        request = catalog_pb2.ListModelsRequest()
        with contextlib.suppress(TensorholdError):
            page = await self._cluster.catalog("Catalog/ListModels", request, answer)
            while page.more and request.prefix != name:
                request.prefix = name[: max(3, 2 * len(request.prefix))]
                page = await self._cluster.catalog("Catalog/ListModels", request, answer)
            near = _similar(name, [one.name for one in page.models])
            return error("MODEL_UNKNOWN", f"{unknown.args[0]}{near}")
        return error("MODEL_UNKNOWN", unknown.args[0])

    async def edition(self, name: str, model_id: int) -> Model:
        """The edition of a model that has an id; if there is none, the model that has the name."""
        return await self._described(name, edition=model_id)

    async def _described(self, name: str, loading: bool = False, edition: int = 0) -> Model:
        request = catalog_pb2.DescribeModelRequest(name=name, loading=loading, edition=edition)
        return self._model(
            await self._cluster.catalog(
                "Catalog/DescribeModel", request, types_pb2.Model, read=True
            )
        )

    async def wait_for_model(self, name: str) -> Model:
        """The model of a name, as soon as it is there, or the error that it is not in time.

        The time counts from when nobody is loading it.
        """
        attempts = Attempts(self._cluster)
        while True:
            try:
                return await self._described(name)
            except UnknownError as missing:
                if missing.details.get("loader") == "alive":
                    attempts.progress()
                if not await attempts.pause():
                    raise

    async def list_models(
        self, prefix: str, loading: bool
    ) -> list[catalog_pb2.ListModelsResponse.Entry]:
        """Models whose names begin so, in order."""
        found: list[catalog_pb2.ListModelsResponse.Entry] = []
        more = True
        while more:
            page = await self._cluster.catalog(
                "Catalog/ListModels",
                catalog_pb2.ListModelsRequest(
                    prefix=prefix, loading=loading, after=found[-1].name if found else ""
                ),
                catalog_pb2.ListModelsResponse,
                read=True,
            )
            found += page.models
            more = page.more
        return found

    async def delete_model(
        self, name: str, loading: bool, flatten: bool = False, model_id: int = 0
    ) -> int:
        """Deletes a model, whose id may be required; returns its id."""
        request = catalog_pb2.DeleteModelRequest(
            name=name, loading=loading, flatten=flatten, nonce=nonce(), model_id=model_id
        )
        answer = catalog_pb2.DeleteModelResponse
        return (await self._cluster.catalog("Catalog/DeleteModel", request, answer)).model_id

    async def pause_eviction(self, name: str, paused: bool) -> Model:
        """Pauses or resumes the eviction of a model's rows."""
        request = catalog_pb2.PauseEvictionRequest(name=name, paused=paused)
        return self._model(
            await self._cluster.catalog("Catalog/PauseEviction", request, types_pb2.Model)
        )

    async def rename_model(self, model: int, name: str, aside: str, replaces: int = 0) -> Model:
        """Renames a model, and the one that has the name so far, whose id may be required."""
        request = catalog_pb2.RenameModelRequest(
            model_id=model, name=name, aside=aside, replaces=replaces
        )
        return self._model(
            await self._cluster.catalog("Catalog/RenameModel", request, types_pb2.Model)
        )

    def _model(self, message: types_pb2.Model) -> Model:
        return Model(message, self._cluster.map.shard_count)


async def log_if_replaced(cluster: Cluster, model: Model, seen: int) -> int:
    """Logs that another model has taken a model's name; returns the id of the one that has it.

    Args:
        seen: the former result, of which nothing is logged again.
    """
    catalog = Catalog(cluster)
    try:
        listed = await catalog.list_models(model.name, False)  # much smaller than the model
        if all(one.id == seen for one in listed if one.name == model.name):
            return seen
        named = await catalog.edition(model.name, 0)
    except TensorholdError:
        return seen  # the caller's own requests tell what is wrong
    if (named.message.first_edition or named.id) != (model.message.first_edition or model.id):
        logger.warning(
            'another model is named "%s" now, as after a rollback, and this reader stays with the '
            "versions of the former: open the name again, or use serve, which follows it",
            model.name,
        )
    return named.id
