import { test } from 'vitest';
import { checkFirstExample } from './runner.ts';

test('the first program of the README runs as printed', (context) => checkFirstExample('README.md', {}, context));
