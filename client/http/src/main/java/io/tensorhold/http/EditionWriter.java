package io.tensorhold.http;

import io.tensorhold.client.ModelHandle;
import io.tensorhold.client.Parameter;
import io.tensorhold.client.Reader;
import io.tensorhold.client.Session;
import io.tensorhold.client.TensorholdClient;
import io.tensorhold.client.internal.copy.ModelWriter;
import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.util.List;
import java.util.stream.Stream;

/** Assigns whole parameters of a model, with a few megabytes under way. For one thread. */
final class EditionWriter implements AutoCloseable {
  private static final int BATCH_BYTES = 8 << 20;
  private static final int BATCHES = 3;

  private final Reader stored;
  private final Session session;
  private final ModelWriter writer;

  /**
   * A writer of a model.
   *
   * @param stored reads sources that are in the store
   */
  EditionWriter(TensorholdClient client, ModelHandle model, Reader stored) {
    this.stored = stored;
    this.session = client.openSession("upload");
    this.writer = new ModelWriter(session, model, BATCHES, BATCH_BYTES, _ -> {});
  }

  /** Tensors and attachments. */
  static List<Parameter> all(ModelHandle model) {
    return Stream.concat(model.parameters().stream(), model.attachments().values().stream())
        .toList();
  }

  void write(Parameter parameter, CommitPlan.Source source) throws IOException {
    switch (source) {
      case CommitPlan.Stored(Parameter from) -> writer.copy(parameter, stored, from);
      case CommitPlan.Spooled spooled -> {
        try (FileChannel file = FileChannel.open(spooled.file()).position(spooled.begin())) {
          writer.write(
              parameter,
              (_, block) -> {
                ByteBuffer target = block.asByteBuffer();
                while (target.hasRemaining()) {
                  if (file.read(target) < 0) {
                    throw new EOFException(spooled.file() + " has become shorter");
                  }
                }
                return block.byteSize();
              });
        }
      }
    }
  }

  /** Waits until all is stored. */
  void finish() {
    writer.finish();
  }

  @Override
  public void close() {
    try (session) {
      writer.close();
    }
  }
}
