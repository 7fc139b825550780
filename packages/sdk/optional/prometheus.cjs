// Loads the clients of Prometheus. This is CommonJS, because bundlers take a `require` inside `try` for an optional package.
exports.requireClients = (onError) => {
  const libraries = [];
  try {
    libraries.push(require('prom-client'));
  } catch (error) {
    libraries.push(onError(error, 'prom-client'));
  }
  try {
    libraries.push(require('@prometheus-io/client'));
  } catch (error) {
    libraries.push(onError(error, '@prometheus-io/client'));
  }
  return libraries.filter((library) => library !== undefined);
};
