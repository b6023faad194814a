package io.tensorhold.server.rpc.check;

import com.google.protobuf.Message;
import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.Durability;
import io.tensorhold.proto.v1.HyperGroup;
import io.tensorhold.proto.v1.PushHeader;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.catalog.StoredModel;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.rpc.call.ServiceContext;
import io.tensorhold.server.shard.command.Push.Operation;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.training.sink.ClientPush;
import io.tensorhold.wire.Crc32c;
import io.tensorhold.wire.frame.Frame;
import java.util.List;
import org.jspecify.annotations.Nullable;

/**
 * Checks the requests for one kind of data, blocks or rows, against the catalog. This class has
 * what both kinds share.
 *
 * @param <H> headers of pushes
 */
public abstract class RequestChecks<H extends Message> {
  final ServiceContext server;

  RequestChecks(ServiceContext server) {
    this.server = server;
  }

  /** The fields that pushes of both kinds share, as the header of a push of blocks. */
  public abstract PushHeader envelope(H header);

  /**
   * Checks a push and receives its payload, which the caller releases; nothing has changed when
   * this throws.
   *
   * @throws Refusal if it can't be applied
   */
  public abstract ClientPush check(PushHeader push, Frame<H> frame);

  /** The model of a push, once this server's catalog has caught up to the push. */
  final CachedModel model(PushHeader push) {
    CachedModel cached =
        server
            .node()
            .catalogCache()
            .modelToWrite(push.getModelId(), push.getCatalogIndex(), push.getLoading());
    if (cached.model().getReadOnly()) {
      throw StoredModel.readOnlyRefusal(cached.model().getSpec().getName());
    }
    return cached;
  }

  /**
   * Checks the fields that pushes of blocks and of rows share.
   *
   * @param parts blocks or rows that it names
   */
  final void checkPush(
      CachedModel model, PushHeader push, int parts, long payloadBytes, int maxBytes) {
    server.sessions().require(push.getSession(), push.getModelId());
    server.node().catalogCache().requireNoOtherLoad(push.getModelId(), push.getSession());
    checkSeq(push.getSeq(), push.getAckedBelow());
    server.checkShard(push.getShard());
    if (parts == 0 && push.getStep() == 0) {
      throw new Refusal(
          Reason.REQUEST_INVALID,
          "a push names at least one row or block, unless it is part of a step");
    }
    if (payloadBytes > maxBytes) {
      throw limit("payload bytes of a push", payloadBytes, maxBytes);
    }
    if (push.getExpectTerm() != 0
        && model.model().getSpec().getDurability() != Durability.CHECKPOINTED) {
      throw new Refusal(
          Reason.REQUEST_INVALID, "expect_term is for CHECKPOINTED models: leave it 0");
    }
    if (push.getSkip()
        && (push.getStep() == 0 || model.model().getSpec().getConsistency() != Consistency.BSP)) {
      throw new Refusal(Reason.REQUEST_INVALID, "skip is for steps of BSP models: leave it false");
    }
  }

  /**
   * The hyper-parameters of a push.
   *
   * @throws Refusal OPTIMIZER_INVALID if an optimizer can't have those that it gives
   */
  final ModelHyper hyper(CachedModel model, Operation operation, List<HyperGroup> given) {
    if (!given.isEmpty() && operation != Operation.GRADIENT) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "hyper-parameters are for gradients: operation value=%s".formatted(operation))
          .with("value", operation);
    }
    ModelHyper hyper = model.hyper().with(given);
    if (operation == Operation.GRADIENT && hyper.logged()) {
      server.node().catalog().state().requireHyperReadable();
    }
    return hyper;
  }

  private static void checkSeq(long seq, long ackedBelow) {
    if (seq < 1 || seq > Limits.SESSION_PUSHES || Long.compareUnsigned(ackedBelow, seq) > 0) {
      throw new Refusal(
              Reason.REQUEST_INVALID,
              "seq counts a session's pushes from 1, to %d at most, and acked_below is at most seq: seq=%s acked_below=%s"
                  .formatted(
                      Limits.SESSION_PUSHES,
                      Long.toUnsignedString(seq),
                      Long.toUnsignedString(ackedBelow)))
          .with("value", Long.toUnsignedString(seq))
          .with("limit", Limits.SESSION_PUSHES);
    }
  }

  /**
   * The step of a push.
   *
   * @param crc of its content, to which that of the hyper-parameters is added
   * @param numbered the same as releases up to 0.2 compute it
   */
  static ClientPush.Step step(
      PushHeader push,
      ClientPush.@Nullable RowPieces pieces,
      Crc32c crc,
      Crc32c numbered,
      @Nullable ScaleFactors factors,
      ModelHyper hyper) {
    hyper.addTo(crc);
    hyper.addTo(numbered);
    int parts = push.getParts() == 0 ? 1 : push.getParts();
    return new ClientPush.Step(
        push.getStep(),
        push.getAttempt(),
        push.getReplacesAttempts(),
        push.getOverflown(),
        push.getOpenStep(),
        push.getPosition(),
        new StepPart.Message(push.getRank(), push.getPart(), parts, crc.value()),
        numbered.value(),
        pieces,
        factors,
        push.getFactors().getMadeOf(),
        push.getWithoutPayload(),
        push.getSkip(),
        hyper);
  }

  static Tag tag(PushHeader push) {
    return new Tag(push.getSession(), push.getSeq(), push.getAckedBelow());
  }

  static Operation operation(int number) {
    return switch (number) {
      case io.tensorhold.proto.v1.Operation.ASSIGN_VALUE -> Operation.ASSIGN;
      case io.tensorhold.proto.v1.Operation.ADD_VALUE -> Operation.ADD;
      case io.tensorhold.proto.v1.Operation.GRADIENT_VALUE -> Operation.GRADIENT;
      case io.tensorhold.proto.v1.Operation.RESTORE_VALUE -> Operation.RESTORE;
      case io.tensorhold.proto.v1.Operation.EVICT_VALUE -> Operation.EVICT;
      default ->
          throw new Refusal(
                  Reason.REQUEST_INVALID,
                  "operation: value=%d allowed=1..5 (ASSIGN, ADD, GRADIENT, RESTORE, EVICT)"
                      .formatted(number))
              .with("value", number);
    };
  }

  /** The codec that is requested for a response; null for 0: as the parameter is stored. */
  public static @Nullable Codec pullCodec(int id) {
    if (id == 0) {
      return null;
    }
    Codec codec = codec("the response", id);
    if (!codec.storable()) {
      throw new Refusal(
              Reason.CODEC_INVALID,
              "%s is for gradients on the wire: it can't be pulled; allowed=%s"
                  .formatted(codec.label(), Codec.storableLabels()))
          .with("value", codec.label());
    }
    return codec;
  }

  static Codec codec(String name, int id) {
    try {
      return Codec.ofId(id);
    } catch (IllegalArgumentException e) {
      throw new Refusal(Reason.CODEC_INVALID, "codec of %s: %s".formatted(name, e.getMessage()))
          .with("parameter", name)
          .with("value", id);
    }
  }

  static Refusal limit(String name, long value, long limit) {
    return Refusal.limit(name, value, limit, name + ": value=%d limit=%d; send several pushes");
  }
}
