#!/usr/bin/env node
// Committed, and not built: npm links the command when it installs, which in a checkout is before there is a dist.
import '../dist/main.js';
