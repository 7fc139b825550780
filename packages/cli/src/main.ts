import { Command } from 'commander';

await new Command('conclave').parseAsync();
