/** What readers of checkpoints share about files. Not part of the public API. */
@NullMarked
package io.tensorhold.client.internal.file;

import org.jspecify.annotations.NullMarked;
