#!/usr/bin/env node
import { etcdApiVersion } from '@conclave/protocol';
import { conclaveVersion, systemRuntime } from '@conclave/wire';
import { startServer } from '../member/server.ts';
import { isBackupCommand, runBackupCommand } from './backup-commands.ts';
import { parseConfig, usage } from './config.ts';
import { securityMark } from './config-file.ts';
import { explainSlowStart } from './disk-cure.ts';
import { UsageError } from './flag.ts';
import { openLog } from './log.ts';
import { runProcess } from './run-process.ts';

/** Runs `conclave-server`: a member with the settings of its flags. */
async function main(): Promise<void> {
  const [name, ...argv] = process.argv.slice(2);
  if (isBackupCommand(name)) {
    const { code, text } = await runBackupCommand(name, argv);
    (code === 0 ? process.stdout : process.stderr).write(text);
    process.exitCode = code;
    return;
  }
  const command = parseConfig(process.argv.slice(2), process.env);
  if (command.kind === 'version') {
    process.stdout.write(`etcd Version: ${etcdApiVersion}\nConclave Version: ${conclaveVersion}\nNode Version: ${process.version}\n`);
  } else if (command.kind === 'help') {
    process.stdout.write(usage());
  } else {
    const runtime = systemRuntime(openLog(command.log, systemRuntime().wall));
    for (const warning of command.warnings) runtime.log[warning.startsWith(securityMark) ? 'error' : 'warn']({}, warning);
    const { autoCompactionMode, autoCompactionRetention: amount } = command.options;
    // The flag had a unit, so even a short retention is meant.
    const autoCompactionRetention = autoCompactionMode === 'periodic' && amount > 0 ? `${amount}ms` : amount;
    await runProcess(runtime, () => explainSlowStart(runtime, startServer({ ...command.options, autoCompactionRetention, runtime })));
  }
}

try {
  await main();
} catch (error) {
  if (!(error instanceof UsageError)) throw error;
  process.stderr.write(`${error.message}\n${error.exitCode === 2 ? 'Run conclave-server --help to list the flags.\n' : ''}`);
  process.exit(error.exitCode);
}
