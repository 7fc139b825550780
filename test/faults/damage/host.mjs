// Runs the members of many trials, which saves the start of a process for each. Argument: the URL of a module with `startServer`.
const { startServer } = await import(process.argv[2]);
const servers = new Map();
Error.stackTraceLimit = 30;

function endingOf(error) {
  const causes = [];
  for (let cause = error; cause instanceof Error; cause = cause.cause) causes.push(cause);
  const isDamage = causes.some(({ code }) => /-corrupt$/.test(code));
  return { verdict: isDamage ? 'refused as damage' : 'other error', detail: causes.map(({ message }) => message).join(': ') };
}

async function start(id, options) {
  const note = (_fields, message) => {
    if (message === 'receiving a snapshot') process.send({ id, event: 'snapshot' });
  };
  const server = await startServer({ ...options, log: { debug: note, info: note, warn: note, error: note } });
  servers.set(id, server);
  process.send({ id, event: 'ready' });
  await server.failed;
}

process.on('disconnect', () => process.kill(process.pid, 'SIGKILL'));
process.on('message', async ({ id, options }) => {
  const report = (error) => error.code === 'member-removed' || process.send({ id, event: 'failed', finding: endingOf(error) });
  if (options !== undefined) return await start(id, options).catch(report);
  await servers.get(id)?.close().catch(report);
  servers.delete(id);
  process.send({ id, event: 'stopped' });
});
