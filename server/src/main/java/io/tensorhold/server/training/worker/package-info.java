/** The live workers of models, their leases, and the ranks that are not waited for. */
@NullMarked
package io.tensorhold.server.training.worker;

import org.jspecify.annotations.NullMarked;
