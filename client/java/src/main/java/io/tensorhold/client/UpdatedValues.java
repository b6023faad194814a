package io.tensorhold.client;

import io.tensorhold.numerics.Codec;
import io.tensorhold.proto.v1.BlockHeader;
import io.tensorhold.proto.v1.PushPullHeader;
import io.tensorhold.wire.frame.Frame;
import java.lang.foreign.Arena;
import java.lang.foreign.MemorySegment;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Consumer;
import java.util.stream.Collectors;
import org.jspecify.annotations.Nullable;

/** Writes the f32 values that a step brings back to the caller's memory. */
final class UpdatedValues implements Consumer<Frame<PushPullHeader>> {
  private final ModelHandle model;
  private final LongAdder pulled;

  /** By tensor; several if the caller names it by several handles of the model. */
  private final Map<Long, List<MemorySegment>> targets = new HashMap<>();

  /**
   * Values for the caller's memory.
   *
   * @param stepped the tensors of the step
   * @param pulled counts their bytes
   */
  UpdatedValues(
      ModelHandle model,
      Set<Parameter> stepped,
      Map<Parameter, MemorySegment> updated,
      LongAdder pulled) {
    this.model = model;
    this.pulled = pulled;
    updated.forEach(
        (parameter, target) -> {
          GradientEncoder.requireTensor(parameter);
          long bytes = 4 * parameter.elements();
          if (parameter.trained() && target.byteSize() < bytes) {
            Parameter.requireBytes(parameter.name(), bytes, target);
          }
          targets.computeIfAbsent(parameter.id(), _ -> new ArrayList<>()).add(target);
        });
    requireOwnTargets(stepped, updated.keySet());
  }

  /**
   * Refuses another model's tensor in place of one of the step, whose values would never arrive.
   * Beside it, that is harmless: one map may hold the targets of several models.
   */
  private void requireOwnTargets(Set<Parameter> stepped, Set<Parameter> named) {
    Set<String> foreign =
        named.stream()
            .filter(parameter -> parameter.model().id() != model.id())
            .map(Parameter::name)
            .collect(Collectors.toSet());
    for (Parameter parameter : stepped) {
      if (foreign.contains(parameter.name()) && !targets.containsKey(parameter.id())) {
        throw new TensorholdException(
            "REQUEST_INVALID",
            "the target of %s is a tensor of another model, or of a former \"%s\": name it by the same handle as its gradient"
                .formatted(parameter.name(), model.name()));
      }
    }
  }

  /**
   * The gradients of a step, with copies of those that their values replace, if the model may need
   * an answered message again: see {@link StepMessages} and {@link TwoPhaseStep}.
   */
  Map<Parameter, @Nullable MemorySegment> apartFromTargets(
      Map<Parameter, @Nullable MemorySegment> gradients) {
    if (!model.hasRounds()
        && !(model.checkpointed() && model.synchronous())
        && !TwoPhaseStep.needed(model)) {
      return gradients;
    }
    Map<MemorySegment, MemorySegment> copies = new HashMap<>(); // two handles may name one
    Map<Parameter, @Nullable MemorySegment> apart = new HashMap<>(gradients);
    apart.replaceAll(
        (parameter, gradient) ->
            gradient != null && isTarget(parameter, gradient)
                ? copies.computeIfAbsent(gradient, UpdatedValues::copy)
                : gradient);
    return apart;
  }

  private boolean isTarget(Parameter parameter, MemorySegment memory) {
    return targets.getOrDefault(parameter.id(), List.of()).stream()
        .anyMatch(target -> target.asOverlappingSlice(memory).isPresent());
  }

  private static MemorySegment copy(MemorySegment memory) {
    return Arena.ofAuto().allocate(memory.byteSize()).copyFrom(memory);
  }

  @Override
  public void accept(Frame<PushPullHeader> frame) {
    pulled.add(frame.payloadBytes());
    for (BlockHeader header : frame.header().getBlocksList()) {
      List<MemorySegment> all = targets.get(header.getParameterId());
      int bytes = header.getPayloadBytes();
      if (all == null) {
        frame.skip(bytes);
        continue;
      }
      Parameter parameter = model.parameter(header.getParameterId());
      // Before the copy: the caller's weights must not be replaced by damaged ones.
      BlockPull.requireUndamaged(parameter, header, () -> frame.checksumOfNext(bytes));
      model.pulled(header);
      long at = parameter.offset(header.getBlock(), Codec.F32);
      frame.read(all.getFirst().asSlice(at, bytes));
      for (MemorySegment other : all.subList(1, all.size())) {
        MemorySegment.copy(all.getFirst(), at, other, at, bytes);
      }
    }
  }
}
