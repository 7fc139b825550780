// The layer rules of ARCHITECTURE.md. Type-only imports count: a type is a dependency on the room it lives in.
const tests = '\\.(test|test-d|proof)\\.ts$';

const only = (name, from, allowed) => ({
  name,
  severity: 'error',
  from: { path: from, pathNot: tests },
  to: { path: '^packages/', pathNot: allowed },
});
const packageRule = (name, ...allowed) =>
  only(
    `${name}-imports-downwards`,
    `^packages/${name}/src`,
    [name, ...allowed].map((p) => `^packages/${p}/(src|optional)`),
  );

// Inside the server: every folder may import itself and what lies below it.
const room = (name, ...allowed) => ({
  name: `server-${name}-imports-downwards`,
  severity: 'error',
  from: { path: `^packages/server/src/${name}/`, pathNot: tests },
  to: {
    path: '^packages/server/src/',
    pathNot: [
      `^packages/server/src/${name}/`,
      '^packages/server/src/(settings|bind|histogram|refusal|retry-log|slow-log|duration)\\.ts$',
      ...allowed.map((a) => `^packages/server/src/${a}`),
    ],
  },
});

// Inside the recipes: every folder may import itself, the core, and the folders that it builds on.
const recipe = (name, ...allowed) => ({
  name: `recipes-${name}-imports-downwards`,
  severity: 'error',
  from: { path: `^packages/recipes/src/${name}/`, pathNot: tests },
  to: { path: '^packages/recipes/src/', pathNot: [name, 'core', ...allowed].map((folder) => `^packages/recipes/src/${folder}/`) },
});

// Inside the operations: every folder may import the same folders as a recipe, and their operations.
const operation = (name, ...allowed) => ({
  name: `recipes-operations-${name}-imports-downwards`,
  severity: 'error',
  from: { path: `^packages/recipes/src/operations/${name}/`, pathNot: tests },
  to: {
    path: '^packages/recipes/src/',
    pathNot: [name, 'core', ...allowed].map((folder) => `^packages/recipes/src/(operations/)?${folder}/`),
  },
});
const allRecipes = 'waitlist lock election semaphore jobs queue services shards config flags counter rate-limit barrier'.split(' ');

// Inside the settings: every folder may import itself and the folders that it builds on.
const configFolder = (name, ...allowed) => ({
  name: `recipes-config-${name}-imports-downwards`,
  severity: 'error',
  from: { path: `^packages/recipes/src/config/${name}/`, pathNot: '\\.test\\.ts$' },
  to: { path: '^packages/recipes/src/config/', pathNot: [name, ...allowed].map((folder) => `^packages/recipes/src/config/${folder}/`) },
});

module.exports = {
  forbidden: [
    { name: 'no-cycles', severity: 'error', from: {}, to: { circular: true } },
    packageRule('protocol', 'wire'),
    packageRule('wire'),
    packageRule('raft'),
    packageRule('server', 'raft', 'protocol', 'wire'),
    packageRule('sdk', 'protocol', 'wire'),
    packageRule('recipes', 'sdk'),
    packageRule('dashboard', 'recipes', 'sdk'),
    {
      name: 'page-imports-only-types',
      comment: 'Code of the handler and of the recipes must stay out of the browser.',
      severity: 'error',
      from: { path: '^packages/dashboard/page/' },
      to: { path: '^packages/', pathNot: '^packages/(dashboard/page/|wire/src/wording)', dependencyTypesNot: ['type-only'] },
    },
    packageRule('frameworks', 'dashboard', 'recipes', 'sdk'),
    packageRule('cli', 'dashboard', 'recipes', 'sdk', 'server', 'wire'),
    packageRule('testing', 'sdk', 'recipes', 'server', 'wire', 'protocol', 'raft'),
    room('storage'),
    room('mvcc', 'storage/'),
    room('lease', 'storage/'),
    room('membership', 'storage/'),
    room('auth', 'storage/'),
    room('login', 'auth/', 'storage/'),
    room('apply', 'auth/', 'mvcc/', 'lease/', 'membership/', 'storage/'),
    room('backup', 'auth/', 'mvcc/', 'lease/', 'storage/'),
    room('tls'),
    room('transport', 'tls/'),
    room('replica', 'apply/', 'lease/', 'storage/contract\\.ts', 'transport/packet\\.ts'),
    room('api', 'backup/', 'tls/', 'login/', 'auth/', 'replica/', 'apply/', 'mvcc/', 'lease/', 'membership/'),
    room('metrics', 'api/', 'replica/', 'apply/', 'mvcc/', 'lease/', 'storage/contract\\.ts', 'transport/packet\\.ts', 'version\\.ts'),
    room('http', 'metrics/', 'api/'),
    room('upkeep', 'api/', 'replica/', 'apply/', 'mvcc/', 'membership/', 'storage/'),
    {
      name: 'server-member-below-cli',
      severity: 'error',
      from: { path: '^packages/server/src/member/', pathNot: tests },
      to: { path: '^packages/server/src/(serve/|cli/|index)' },
    },
    room('cli', 'member/', 'api/', 'membership/', '(message-with-causes|version)\\.ts'),
    {
      name: 'server-shared-files-import-downwards',
      comment: 'Every folder imports these files. The settings may use three checks that import nothing of their folders.',
      severity: 'error',
      from: { path: '^packages/server/src/[^/]+\\.ts$', pathNot: ['/(index|internal)\\.ts$', tests] },
      to: { path: '^packages/server/src/.+/', pathNot: '/(login/token-options|storage/wal/record|tls/cipher-suites)\\.ts$' },
    },
    recipe('core'),
    recipe('waitlist'),
    recipe('lock', 'waitlist'),
    recipe('semaphore', 'waitlist'),
    recipe('election', 'waitlist'),
    recipe('jobs', 'lock', 'waitlist'),
    recipe('queue'),
    recipe('services'),
    recipe('shards'),
    recipe('config'),
    configFolder('values'),
    configFolder('storage', 'values'),
    configFolder('validation', 'storage', 'values'),
    configFolder('sources', 'validation', 'storage', 'values'),
    configFolder('reports', 'validation', 'storage', 'values'),
    recipe('flags'),
    recipe('counter'),
    recipe('rate-limit'),
    recipe('barrier'),
    {
      name: 'applications-load-no-operations',
      severity: 'error',
      from: { path: '^packages/recipes/src/', pathNot: ['^packages/recipes/src/(operations|internal)(/|\\.ts$)', tests] },
      to: { path: '^packages/recipes/src/operations(/|\\.ts$)' },
    },
    ...['core', 'cluster', 'keys', 'barrier', 'config', 'counter', 'flags', 'queue', 'rate-limit', 'services', 'shards'].map((name) =>
      operation(name),
    ),
    operation('display', 'config', 'flags'),
    operation('lock', 'election', 'waitlist'),
    operation('semaphore', 'waitlist'),
    operation('election', 'waitlist'),
    operation('jobs', 'lock', 'waitlist'),
    operation('apps', 'doctor', 'election', 'jobs', 'queue', 'services', 'config'),
    operation('access', ...allRecipes),
    operation('names', 'apps', ...allRecipes),
    operation('doctor', 'cluster', ...allRecipes),
    {
      name: 'rxjs-only-in-the-ring',
      severity: 'error',
      from: { path: '^packages/(sdk|recipes|server|wire|raft|protocol)/src', pathNot: ['^packages/sdk/src/rx/', tests] },
      to: { path: 'node_modules/rxjs' },
    },
    {
      name: 'optional-peers-behind-their-doors',
      comment: 'Users of @conclave/sdk need not have them installed.',
      severity: 'error',
      from: {
        path: '^packages/(sdk|recipes|server|wire|raft|protocol)/src',
        pathNot: ['^packages/sdk/src/(opentelemetry|prom-client)\\.ts$', tests],
      },
      to: { path: 'node_modules/(@opentelemetry|prom-client)/' },
    },
    {
      name: 'recipes-load-peers-behind-their-doors',
      comment: 'Users of locks need not have them installed.',
      severity: 'error',
      from: {
        path: '^packages/recipes/src',
        pathNot: ['^packages/recipes/src/(flagd|grpc-js|services/grpc-sides|openfeature|undici)\\.ts$', tests],
      },
      to: {
        path: [
          'node_modules/(@grpc|@openfeature/server-sdk|undici)/',
          '^packages/recipes/src/(flagd|grpc-js|services/grpc-sides|openfeature|undici)\\.ts$',
        ],
      },
    },
    {
      name: 'doors-of-optional-peers-are-outermost',
      severity: 'error',
      from: { path: '^packages/sdk/src', pathNot: tests },
      to: { path: '^packages/sdk/src/(opentelemetry|prom-client)\\.ts$' },
    },
    {
      name: 'raft-imports-nothing',
      severity: 'error',
      from: { path: '^packages/raft/src', pathNot: tests },
      to: { pathNot: '^packages/raft/src' },
    },
    {
      name: 'apply-and-below-touch-no-system',
      comment: 'apply, mvcc, lease, auth and membership compute the same answer on every member: no clock, no network, no files.',
      severity: 'error',
      from: {
        path: '^packages/server/src/(apply|mvcc|lease|auth|membership)/',
        pathNot: [tests, '^packages/server/src/membership/ids\\.ts$'],
      },
      to: { dependencyTypes: ['core'] },
    },
  ],
  options: {
    doNotFollow: { path: ['node_modules', 'dist'] },
    exclude: { path: ['/dist/', '^\\.cache'] },
    tsPreCompilationDeps: true,
    tsConfig: { fileName: 'tsconfig.base.json' },
    enhancedResolveOptions: {
      conditionNames: ['@conclave/source', 'import', 'node', 'default'],
      exportsFields: ['exports'],
      mainFields: ['main'],
    },
  },
};
