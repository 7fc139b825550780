// Lists the installed clients of Prometheus. This is CommonJS, because bundlers take a `require` inside `try` for an optional package.
const libraries = [];
try {
  libraries.push(require('prom-client'));
} catch (error) {
  if (!isMissing(error, 'prom-client')) throw error;
}
try {
  libraries.push(require('@prometheus-io/client'));
} catch (error) {
  if (!isMissing(error, '@prometheus-io/client')) throw error;
}

/** Reads the message, because the errors of bundlers have no code. */
function isMissing(error, name) {
  return String(error?.message).split('\n', 1)[0].includes(name);
}

exports.libraries = libraries;
