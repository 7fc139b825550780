// Ends the process on an older Node. That Node parses the scripts that import this first, so they must use no recent syntax.
if (Number.parseInt(process.versions.node, 10) < 26) {
  process.stderr.write(`Conclave needs Node 26 or newer, but this is Node ${process.versions.node}.\n`);
  process.exit(1);
}
