package io.tensorhold.client.archive;

import io.tensorhold.client.BlockPayload;
import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.ModelVersions;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.internal.copy.ModelWriter;
import io.tensorhold.proto.v1.Manifest;
import io.tensorhold.proto.v1.ManifestModel;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.wire.LoadTags;
import java.io.IOException;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.List;
import java.util.function.LongConsumer;

/** Makes a model of a checkpoint's. It is hidden until its last block is acknowledged. */
final class ArchiveRestore {
  private final TensorholdClient client;
  private final ObjectStore store;
  private final int lanes;
  private final LongConsumer progress;

  ArchiveRestore(TensorholdClient client, ObjectStore store, int lanes, LongConsumer progress) {
    this.client = client;
    this.store = store;
    this.lanes = lanes;
    this.progress = progress;
  }

  ModelHandle run(Manifest manifest, ManifestModel from, String as) throws IOException {
    ModelSpec spec = from.getSpec().toBuilder().setName(as).build();
    ModelHandle model = client.recreateLoading(spec); // what is left may be of another checkpoint
    return ModelWriter.fill(
        client,
        model,
        () -> {
          fill(model, manifest, MainVersion.of(from));
          if (from.hasMain()) {
            ModelVersions versions = client.versions(model);
            versions.tag(versions.seal(from.getMain().getVersion()).getName(), MainVersion.TAG);
            fill(model, manifest, MainVersion.since(from));
            if (from.getMain().getUnfinishedLoad()) {
              versions.tag(MainVersion.TAG, LoadTags.UNFINISHED);
            }
          }
        });
  }

  private void fill(ModelHandle model, Manifest manifest, ManifestModel from) throws IOException {
    try (Session session = client.openSession("restore " + model.name())) {
      Lanes.run(
          lanes,
          PackReader.runs(manifest, PackReader.blocks(List.of(from))),
          () -> new RestoreLane(session, model));
      new ArchivedRows(store, manifest, from, progress).restore(session, model, lanes);
      session.flush();
    }
  }

  /** Reads blocks and pushes them. */
  private final class RestoreLane extends PackReader.Lane {
    private final Session session;
    private final ModelHandle model;
    private final List<BlockPayload> blocks = new ArrayList<>();

    RestoreLane(Session session, ModelHandle model) {
      super(store);
      this.session = session;
      this.model = model;
    }

    @Override
    void accept(PackReader.Wanted block, MemorySegment bytes) {
      long id = model.model().getSpec().getParameters(block.tensor().getParameter()).getId();
      Parameter parameter = model.parameter(id);
      blocks.add(new BlockPayload(parameter, block.block(), parameter.codec(), bytes));
    }

    @Override
    public void take(PackReader.Run run) throws IOException {
      super.take(run);
      session.restoreBlocks(model, List.copyOf(blocks)).join(); // then the memory is free again
      blocks.clear();
      progress.accept(run.length());
    }
  }
}
