/** A model as the sink of a copy. Not for users of the SDK: anything may change. */
@NullMarked
package io.tensorhold.client.internal.copy;

import org.jspecify.annotations.NullMarked;
