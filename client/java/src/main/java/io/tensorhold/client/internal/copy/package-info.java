/**
 * The two ends of a copy: a stored tensor as a source of bytes, and a model as their sink. Not for
 * users of the SDK: anything may change.
 */
@NullMarked
package io.tensorhold.client.internal.copy;

import org.jspecify.annotations.NullMarked;
