import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import ts from 'typescript';

/** Public function, class, or method of a class or interface, which needs an example. */
export interface PublicSymbol {
  /** Name with its package, such as `sdk/Namespace.put`. */
  readonly name: string;
  /** File and line of the declaration, such as `packages/sdk/src/namespace.ts:57`. */
  readonly place: string;
  /** Code of the examples in its doc comment. */
  readonly examples: readonly string[];
  /** True if it occurs in its own example, or in one of its class or interface. */
  readonly isShown: boolean;
}

/** Entry point of a package: `@conclave/sdk`, or one of its subpaths. */
export interface EntryPoint {
  /** Module specifier for imports. */
  readonly specifier: string;
  readonly file: string;
}

/** Entry points that need no examples. */
const withoutExamples: ReadonlySet<string> = new Set(['@conclave/testing/simulation']);

/** Returns the public entry points of a package from its `package.json`. */
export function entryPointsOf(folder: string): readonly EntryPoint[] {
  const manifest = JSON.parse(readFileSync(join('packages', folder, 'package.json'), 'utf8')) as {
    readonly name: string;
    readonly exports: Readonly<Record<string, string | { readonly '@conclave/source': string }>>;
  };
  const all = Object.entries(manifest.exports).flatMap(([path, target]) =>
    typeof target === 'string' || path.startsWith('./internal')
      ? []
      : [{ specifier: join(manifest.name, path), file: join('packages', folder, target['@conclave/source']) }],
  );
  return all.filter(({ specifier }) => !withoutExamples.has(specifier));
}

/** Types that users implement or pass on, but never call. They need no example. */
const implementedByUsers: ReadonlySet<string> = new Set([
  'Policy',
  'FeedHost',
  'FeedSink',
  'FeedSource',
  'HeldLease',
  'LiveValueRules',
  'MessageType',
]);

/** Returns the names that an entry point exports. */
export function exportedNames(entryPoint: EntryPoint): readonly string[] {
  return exportsOf(entryPoint).map(({ name }) => name);
}

/** Returns the functions and classes of an entry point, and the methods of its classes and interfaces. */
export function publicSymbols(entryPoint: EntryPoint): readonly PublicSymbol[] {
  const of = entryPoint.specifier.replace('@conclave/', '');
  return exportsOf(entryPoint).flatMap(({ name, declarations }) =>
    implementedByUsers.has(name) ? [] : symbolsOf(`${of}/${name}`, declarations),
  );
}

/** Returns the types of a package that its public signatures name, and that none of its entry points exports. */
export function unexportedTypes(entryPoints: readonly EntryPoint[]): readonly string[] {
  const exported = new Set(entryPoints.flatMap(exportsOf).flatMap(({ declarations }) => declarations));
  const missing = new Set<string>();
  const visit = (node: ts.Node): void => {
    if (ts.isBlock(node) || (ts.isClassElement(node) && !isPublic(node))) return;
    const name = ts.isTypeReferenceNode(node) ? node.typeName : ts.isExpressionWithTypeArguments(node) ? node.expression : undefined;
    for (const declared of name !== undefined && ts.isIdentifier(name) ? declarationsOrImportsIn(node.getSourceFile(), name.text) : [])
      if (!exported.has(declared)) missing.add(`${name?.getText(node.getSourceFile())} in ${placeOf(declared)}`);
    node.forEachChild(visit);
  };
  for (const declared of exported) visit(declared);
  return [...missing];
}

/** A member tagged `@hidden` serves our own packages, which take its types from an internal entry point. */
function isPublic(member: ts.ClassElement): boolean {
  if (ts.getJSDocTags(member).some(({ tagName }) => tagName.text === 'hidden')) return false;
  return !(member.name !== undefined && ts.isPrivateIdentifier(member.name)) && !isHidden(member);
}

interface Exported {
  readonly name: string;
  readonly declarations: readonly Declared[];
}

function exportsOf({ file: path }: EntryPoint): readonly Exported[] {
  const file = sourceOf(path);
  return file.statements.flatMap((statement): readonly Exported[] => {
    if (!ts.isExportDeclaration(statement)) {
      return isExported(statement) ? namesOf(statement).map((name) => ({ name, declarations: declarationsIn(file, name) })) : [];
    }
    if (statement.exportClause === undefined || !ts.isNamedExports(statement.exportClause)) {
      throw new Error(`${path} must export names explicitly`);
    }
    const from = targetFile(file, statement);
    return statement.exportClause.elements.map(({ name, propertyName = name }) => {
      // Re-exports from another package have their examples there.
      const declarations = from === undefined ? [] : declarationsIn(sourceOf(from), propertyName.text);
      if (from !== undefined && declarations.length === 0) throw new Error(`${path}: ${from} does not declare ${propertyName.text}`);
      return { name: name.text, declarations };
    });
  });
}

function isExported(statement: ts.Statement): boolean {
  return ts.canHaveModifiers(statement) && ts.getModifiers(statement)?.some(({ kind }) => kind === ts.SyntaxKind.ExportKeyword) === true;
}

type Declared = ts.FunctionDeclaration | ts.ClassDeclaration | ts.InterfaceDeclaration | ts.VariableStatement | ts.TypeAliasDeclaration;

function symbolsOf(name: string, declarations: readonly Declared[]): readonly PublicSymbol[] {
  const [first] = declarations;
  if (first === undefined) return [];
  const own = declarations.flatMap(examplesOf);
  const isCallable = declarations.some((one) => ts.isFunctionDeclaration(one) || ts.isClassDeclaration(one));
  const methods = declarations.flatMap((one) => (ts.isClassDeclaration(one) || ts.isInterfaceDeclaration(one) ? methodsOf(one) : []));
  const shown = methods.map(({ name: method, nodes }) => {
    const examples = [...new Set(nodes.flatMap(examplesOf))];
    const isShown = examples.length > 0 || own.some((code) => new RegExp(`\\b${method}\\s*(<[^>]*>)?[(:]`).test(code));
    return { name: `${name}.${method}`, place: placeOf(nodes[0]), examples, isShown };
  });
  // Examples for all methods of a class also count for the class.
  const isShown = own.length > 0 || !isCallable || (shown.length > 0 && shown.every((method) => method.isShown));
  return [{ name, place: placeOf(first), examples: [...new Set(own)], isShown }, ...shown];
}

interface Method {
  readonly name: string;
  /** Declarations in the class, its base classes and its interfaces. Any of them may have the doc comment. */
  readonly nodes: readonly ts.Node[];
}

function methodsOf(type: ts.ClassDeclaration | ts.InterfaceDeclaration): readonly Method[] {
  const inherited = (type.heritageClauses ?? []).flatMap(({ token, types }) =>
    types.flatMap(({ expression }) => {
      const isBase = token === ts.SyntaxKind.ExtendsKeyword;
      return ts.isIdentifier(expression) ? typesNamed(type.getSourceFile(), expression.text).map((base) => ({ base, isBase })) : [];
    }),
  );
  const methods = new Map<string, ts.Node[]>();
  for (const member of type.members) {
    if (!(ts.isMethodDeclaration(member) || ts.isMethodSignature(member)) || !ts.isIdentifier(member.name) || isHidden(member)) continue;
    methods.set(member.name.text, [...(methods.get(member.name.text) ?? []), member]);
  }
  for (const { base, isBase } of inherited) {
    for (const { name, nodes } of methodsOf(base)) {
      const known = methods.get(name);
      if (known !== undefined) known.push(...nodes);
      else if (isBase) methods.set(name, [...nodes]);
    }
  }
  return [...methods].map(([name, nodes]) => ({ name, nodes }));
}

function isHidden(member: ts.ClassElement | ts.MethodSignature): boolean {
  const hidden = ts.ModifierFlags.Private | ts.ModifierFlags.Protected;
  return (ts.getCombinedModifierFlags(member) & hidden) !== 0 || ts.getJSDocTags(member).some(({ tagName }) => tagName.text === 'internal');
}

/** Returns the classes and interfaces that a file declares or imports under a name. */
function typesNamed(file: ts.SourceFile, name: string): readonly (ts.ClassDeclaration | ts.InterfaceDeclaration)[] {
  const isType = (one: Declared): one is ts.ClassDeclaration | ts.InterfaceDeclaration =>
    ts.isClassDeclaration(one) || ts.isInterfaceDeclaration(one);
  return declarationsOrImportsIn(file, name).filter(isType);
}

function declarationsOrImportsIn(file: ts.SourceFile, name: string): readonly Declared[] {
  const here = declarationsIn(file, name);
  if (here.length > 0) return here;
  for (const statement of file.statements) {
    if (!ts.isImportDeclaration(statement)) continue;
    const bindings = statement.importClause?.namedBindings;
    const isIt = bindings !== undefined && ts.isNamedImports(bindings) && bindings.elements.some((one) => one.name.text === name);
    const from = isIt ? targetFile(file, statement) : undefined;
    if (from !== undefined) return declarationsIn(sourceOf(from), name);
  }
  return [];
}

function declarationsIn(file: ts.SourceFile, name: string): readonly Declared[] {
  return file.statements.filter((statement): statement is Declared => namesOf(statement).includes(name));
}

function namesOf(statement: ts.Statement): readonly string[] {
  if (ts.isVariableStatement(statement))
    return statement.declarationList.declarations.flatMap(({ name }) => (ts.isIdentifier(name) ? [name.text] : []));
  const isNamed =
    ts.isFunctionDeclaration(statement) ||
    ts.isClassDeclaration(statement) ||
    ts.isInterfaceDeclaration(statement) ||
    ts.isTypeAliasDeclaration(statement);
  return isNamed && statement.name !== undefined ? [statement.name.text] : [];
}

function examplesOf(node: ts.Node): readonly string[] {
  // The compiler would take a decorator within an example for a tag.
  return ts.getJSDocCommentsAndTags(node).flatMap((comment) => {
    const text = node
      .getSourceFile()
      .text.slice(comment.pos, comment.end)
      .replaceAll(/^ *\* ?/gm, '');
    return [...text.matchAll(/@example\n```ts\n([\s\S]*?)```/g)].map((match) => match[1] ?? '');
  });
}

function placeOf(node: ts.Node | undefined): string {
  if (node === undefined) return 'nowhere';
  const file = node.getSourceFile();
  return `${file.fileName}:${file.getLineAndCharacterOfPosition(node.getStart()).line + 1}`;
}

/** Returns the file that an import or export refers to, if it is in the same package. */
function targetFile(file: ts.SourceFile, { moduleSpecifier }: ts.ExportDeclaration | ts.ImportDeclaration): string | undefined {
  if (moduleSpecifier === undefined || !ts.isStringLiteral(moduleSpecifier) || !moduleSpecifier.text.startsWith('.')) return undefined;
  const path = join(dirname(file.fileName), moduleSpecifier.text);
  return existsSync(path) ? path : undefined;
}

const sources = new Map<string, ts.SourceFile>();

function sourceOf(path: string): ts.SourceFile {
  const known = sources.get(path) ?? ts.createSourceFile(path, readFileSync(path, 'utf8'), ts.ScriptTarget.ES2023, true);
  sources.set(path, known);
  return known;
}
