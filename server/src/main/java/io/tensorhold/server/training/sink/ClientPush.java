package io.tensorhold.server.training.sink;

import io.tensorhold.proto.v1.Consistency;
import io.tensorhold.proto.v1.ModelSpec;
import io.tensorhold.server.base.Reason;
import io.tensorhold.server.base.Refusal;
import io.tensorhold.server.catalog.ModelHyper;
import io.tensorhold.server.catalog.ParameterIds;
import io.tensorhold.server.lookup.CachedModel;
import io.tensorhold.server.shard.command.BlockPush;
import io.tensorhold.server.shard.command.ParameterRecord;
import io.tensorhold.server.shard.command.Push;
import io.tensorhold.server.shard.command.Push.Tag;
import io.tensorhold.server.shard.command.ScaleFactors;
import io.tensorhold.server.shard.command.StepPart;
import io.tensorhold.server.shard.command.StepPart.Member;
import io.tensorhold.server.shard.command.StepPart.Message;
import io.tensorhold.wire.RowRange;
import io.tensorhold.wire.StepGrid;
import io.tensorhold.wire.StepNeeds;
import java.lang.foreign.MemorySegment;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import org.jspecify.annotations.Nullable;

/**
 * A push of a client, from the check of its request to its acknowledgement. It keeps its payload
 * only while it waits for other ranks.
 *
 * @param model as it was when the push was checked
 * @param push has one tag
 * @param parameters of its parts; of rows, the table
 * @param step of a worker that it belongs to; null: none
 * @param expectTerm the term that the client believes in; 0: any
 * @param decodedBytes of its values as f32
 * @param done its answer
 */
public record ClientPush(
    CachedModel model,
    int shard,
    Push push,
    Set<ParameterRecord> parameters,
    @Nullable Step step,
    long expectTerm,
    long decodedBytes,
    CompletableFuture<PushAck> done) {
  /**
   * Detail of an UNAVAILABLE refusal that asks for this push alone: the client sends it again on
   * the same stream, and nothing else. Clients that don't know it open another stream, and send all
   * that is not acknowledged.
   */
  public static final String SEND_AGAIN = "send-again";

  /**
   * The step that a push belongs to.
   *
   * @param attempt of its session at the step; 0: the first
   * @param replaces whether its worker has given up the earlier attempts
   * @param overflown tells the norms that its rank has given the last attempt up for; 0: none
   * @param open the lowest step that its worker still takes part in; 0: not known
   * @param position number of blocks and pieces that the worker sends before, to any shard; 0: not
   *     known
   * @param message that brought it
   * @param numberedCrc the message's checksum for logs that know messages by their numbers alone
   * @param pieces of a push of rows: those of which it has all rows of its rank; null: not known
   * @param factors scale factors that it brings; null: none
   * @param factorsOf tells the sums that its rank has made them of; 0: a shard has logged them, or
   *     not known
   * @param withoutPayload whether the payload was sent before
   * @param skip whether no rank's gradients of its blocks or rows are to be applied
   * @param hyper hyper-parameters of the step, which the push has for its own parameters
   */
  public record Step(
      long number,
      long attempt,
      boolean replaces,
      long overflown,
      long open,
      int position,
      Message message,
      int numberedCrc,
      @Nullable RowPieces pieces,
      @Nullable ScaleFactors factors,
      long factorsOf,
      boolean withoutPayload,
      boolean skip,
      ModelHyper hyper) {

    /**
     * The message as it is logged.
     *
     * @param numbered whether the log knows it by its number alone
     */
    public Message logged(boolean numbered) {
      return numbered
          ? new Message(message.rank(), message.part(), message.parts(), numberedCrc)
          : message;
    }
  }

  /**
   * Consecutive pieces of the rows that a table has on a shard. In a BSP step these are the slices
   * of its {@link StepGrid}.
   *
   * @param ranges of the pieces
   */
  public record RowPieces(int first, List<RowRange> ranges) {
    /** The range of all pieces together. */
    RowRange range() {
      RowRange one = ranges.getFirst();
      return new RowRange(one.table(), one.from(), ranges.getLast().to());
    }
  }

  public ModelSpec spec() {
    return model.model().getSpec();
  }

  /** Whether it waits until other ranks have sent the same. */
  public boolean waitsForRanks() {
    return step != null && spec().getConsistency() == Consistency.BSP;
  }

  /**
   * Whether it is added to rounds. Then {@link #done} is the answer of the log, and the
   * acknowledgement may come later.
   */
  public boolean contributes() {
    return push instanceof BlockPush blocks && blocks.contribution() != null;
  }

  public long modelId() {
    return model.model().getId();
  }

  /** The id that the model has on a shard. */
  public long stepModel() {
    return ParameterIds.of(model.model()).first();
  }

  public StepNeeds needs() {
    return model.needs();
  }

  public Tag tag() {
    return push.tags().getFirst();
  }

  public long session() {
    return tag().session();
  }

  /** Tells the gradients of one attempt at a step from all others, on every shard alike. */
  public long source() {
    return session() + ofStep().attempt() * 0x9e37_79b9_7f4a_7c15L;
  }

  /** The step; there must be one. */
  public Step ofStep() {
    if (step == null) {
      throw new IllegalStateException("a push that belongs to no step");
    }
    return step;
  }

  public int rank() {
    return ofStep().message().rank();
  }

  /** Number of messages of which its step consists on the shard. */
  public int parts() {
    return ofStep().message().parts();
  }

  /** The pieces of a push of rows to a step that ranks make together. */
  public RowPieces pieces() {
    return Objects.requireNonNull(ofStep().pieces(), "pieces of a push of rows");
  }

  /** Of a push of rows to such a step, how many slices of its first piece come before it. */
  public int sliceInPiece() {
    RowPieces pieces = ofStep().pieces();
    return pieces == null ? 0 : pieces.first() % StepGrid.of(spec().getWorkers()).slices();
  }

  /** The step as it is logged if the push is applied by itself. */
  public StepPart alone(boolean together, boolean numbered) {
    Step of = ofStep();
    return new StepPart(
        stepModel(),
        of.number(),
        together,
        together && !numbered ? List.of(new Member(rank(), session())) : List.of(),
        List.of(of.logged(numbered)),
        List.of(),
        of.pieces() == null || numbered ? null : of.pieces().range(),
        null,
        numbered);
  }

  /** Whether these are all the scale factors that the step needs. */
  public boolean suffice(@Nullable ScaleFactors known) {
    return !needs().any() || (known != null && (!needs().trust() || known.trust().length > 0));
  }

  /**
   * Whether it is of a later step, and its worker takes no part in an earlier one any more. A
   * worker that doesn't say so has given it up if nothing that it pushed here before is under way.
   */
  public boolean givesUp(long earlier) {
    Step of = ofStep();
    return of.number() > earlier
        && (of.open() == 0 ? tag().ackedBelow() == tag().seq() : of.open() > earlier);
  }

  /** Whether its worker no longer waits for another push of the same session and step. */
  public boolean supersedes(ClientPush other) {
    return other.tag().seq() < tag().ackedBelow()
        || (ofStep().replaces() && other.ofStep().attempt() < ofStep().attempt());
  }

  /** Whether it replaces an attempt from before a change of the model, such as of its rate. */
  public boolean renews(ClientPush other) {
    return other.ofStep().attempt() < ofStep().attempt()
        && !ofStep().withoutPayload()
        && supersedes(other)
        && !model.hyper().equals(other.model.hyper());
  }

  /**
   * Answers a push whose place a retry has taken. If its worker has sent the step twice and waits
   * for both, they get the same answer: refused, each would come back and displace the other.
   */
  public void answerBeside(ClientPush retry) {
    if (ofStep().attempt() == retry.ofStep().attempt() || retry.supersedes(this)) {
      done.completeExceptionally(
          new Refusal(Reason.UNAVAILABLE, "the push was sent again; this is the former one"));
      return;
    }
    CompletableFuture<PushAck> answer = done;
    var _ =
        retry.done.handle(
            (ack, failure) ->
                failure == null ? answer.complete(ack) : answer.completeExceptionally(failure));
  }

  /** Whether another push is a retry of this one: same session, same message. */
  public boolean retriedBy(ClientPush other) {
    return session() == other.session()
        && ofStep().message().equals(other.ofStep().message())
        && ofStep().skip() == other.ofStep().skip();
  }

  /** The same as a push that belongs to no step. */
  public ClientPush withoutStep() {
    return step == null
        ? this
        : new ClientPush(model, shard, push, parameters, null, expectTerm, decodedBytes, done);
  }

  /** Its sender, step and answer alone, which take little heap however large the push is. */
  public ClientPush withoutContent() {
    Step of = ofStep();
    Step bare =
        new Step(
            of.number(),
            of.attempt(),
            of.replaces(),
            of.overflown(),
            of.open(),
            of.position(),
            of.message(),
            of.numberedCrc(),
            null,
            null,
            0,
            true,
            of.skip(),
            ModelHyper.NONE);
    Push empty = new BlockPush(push.tags(), push.operation(), List.of(), MemorySegment.NULL);
    return new ClientPush(model, shard, empty, Set.of(), bare, expectTerm, decodedBytes, done);
  }

  /** The same without scale factors. */
  public ClientPush withoutFactors() {
    Step of = ofStep();
    Step less =
        new Step(
            of.number(),
            of.attempt(),
            of.replaces(),
            of.overflown(),
            of.open(),
            of.position(),
            of.message(),
            of.numberedCrc(),
            of.pieces(),
            null,
            0,
            of.withoutPayload(),
            of.skip(),
            of.hyper());
    return new ClientPush(model, shard, push, parameters, less, expectTerm, decodedBytes, done);
  }

  /**
   * The same with the number, the factors and the answer of its retry, which may lack the payload.
   */
  public ClientPush retry(ClientPush retry) {
    Step of = ofStep();
    Step again =
        new Step(
            of.number(),
            retry.ofStep().attempt(),
            retry.ofStep().replaces(),
            of.overflown(),
            retry.ofStep().open(),
            of.position(),
            of.message(),
            of.numberedCrc(),
            of.pieces(),
            retry.ofStep().factors(),
            retry.ofStep().factorsOf(),
            false,
            of.skip(),
            of.hyper());
    return new ClientPush(
        model,
        shard,
        push.withTags(retry.push.tags()),
        parameters,
        again,
        expectTerm,
        decodedBytes,
        retry.done);
  }
}
