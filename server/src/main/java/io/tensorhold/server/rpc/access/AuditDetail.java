package io.tensorhold.server.rpc.access;

import com.google.protobuf.ByteString;
import io.tensorhold.proto.v1.ChangeAccessRequest;
import io.tensorhold.proto.v1.CreateModelRequest;
import io.tensorhold.proto.v1.DeleteModelRequest;
import io.tensorhold.proto.v1.DeleteVersionRequest;
import io.tensorhold.proto.v1.DrainServerRequest;
import io.tensorhold.proto.v1.PauseEvictionRequest;
import io.tensorhold.proto.v1.RenameModelRequest;
import io.tensorhold.proto.v1.SealVersionRequest;
import io.tensorhold.proto.v1.TagVersionRequest;
import io.tensorhold.server.base.Limits;
import io.tensorhold.server.catalog.AccessTable;
import java.util.HexFormat;

/** What the audit log says of a change beside the name of its model. */
final class AuditDetail {
  private AuditDetail() {}

  /** Empty if the method and the model say all. */
  static String of(Object request) {
    return switch (request) {
      case CreateModelRequest creation when creation.getEditionOf() != 0 ->
          "next commit" + (creation.hasBase() ? ", " + base(creation) : "");
      case CreateModelRequest fork when fork.hasBase() -> base(fork);
      case DeleteModelRequest deletion when deletion.getNextEdition() ->
          "only an unfinished commit";
      case DeleteModelRequest deletion when deletion.getFlatten() -> "flatten";
      case SealVersionRequest seal -> "version " + quoted(seal.getName());
      case DeleteVersionRequest deletion ->
          "version " + quoted(deletion.getName()) + (deletion.getFlatten() ? ", flatten" : "");
      case TagVersionRequest tag ->
          "tag "
              + quoted(tag.getTag())
              + (tag.getVersion().isEmpty() ? " removed" : " on " + quoted(tag.getVersion()));
      case RenameModelRequest rename ->
          "to "
              + quoted(rename.getName())
              + (rename.getAside().isEmpty() ? "" : ", aside " + quoted(rename.getAside()));
      case DrainServerRequest drain when drain.getStay() -> "undone";
      case PauseEvictionRequest pause when !pause.getPaused() -> "undone";
      case ChangeAccessRequest change when change.hasInit() ->
          "token " + tokenId(change.getInit().getToken().getSha256());
      case ChangeAccessRequest change when change.getAdd().getTokensCount() == 1 ->
          "token " + tokenId(change.getAdd().getTokens(0).getSha256());
      default -> "";
    };
  }

  /** The beginning of a token's hash, as {@code access list} shows it. */
  static String tokenId(ByteString hash) {
    return HexFormat.of()
        .formatHex(hash.substring(0, Math.min(hash.size(), AccessTable.ID_BYTES)).toByteArray());
  }

  private static String base(CreateModelRequest fork) {
    return "shares version %d of model %d"
        .formatted(fork.getBase().getVersion(), fork.getBase().getModelId());
  }

  private static String quoted(String unchecked) {
    String name = unchecked.substring(0, Math.min(unchecked.length(), Limits.NAME_BYTES));
    return '"' + name.replace("\\", "\\\\").replace("\"", "\\\"") + '"';
  }
}
