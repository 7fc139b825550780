import { systemHas } from '@conclave/testkit';
import { test } from 'vitest';
import { followTutorial } from './tutorial.ts';

/** Stands in for curl, which a machine may lack. Knows only `-s` and `-X POST`. */
const curl = `curl() {
  node --input-type=module -e '
    const method = process.argv.includes("POST") ? "POST" : "GET";
    for (const address of process.argv.slice(1).filter((word) => word.includes("/")))
      process.stdout.write(await (await fetch("http://" + address, { method })).text());
  ' -- "$@"
}`;

test.runIf(systemHas('posix'))('the programs and commands of the tutorial work as printed in a POSIX shell', () =>
  followTutorial({ profile: curl }),
);
