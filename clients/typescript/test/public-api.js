// Prints the built package's public names and signatures, one fact per line. An optional addition changes no existing line.
import { fileURLToPath } from "node:url";
import ts from "typescript";

const printer = ts.createPrinter({ removeComments: true });

function text(node) {
  return node ? printer.printNode(ts.EmitHint.Unspecified, node, node.getSourceFile()).replace(/\s+/g, " ") : "-";
}

function* signatureFacts(path, node) {
  const generics = node.typeParameters?.map(text).join(", ") ?? "";
  // A new required parameter breaks existing calls, so their number is a fact.
  const required = node.parameters.filter((parameter) => !parameter.questionToken && !parameter.dotDotDotToken);
  yield `${path}<${generics}> requires ${required.length}, returns ${text(node.type)}`;
  for (const [place, parameter] of node.parameters.entries()) {
    yield `${path} takes ${place} ${parameter.dotDotDotToken ? "..." : ""}${text(parameter.type)}`;
  }
}

function* symbolFacts(path, symbol, checker) {
  for (const [number, node] of (symbol.declarations ?? []).entries()) {
    if (ts.getCombinedModifierFlags(node) & ts.ModifierFlags.NonPublicAccessibilityModifier) continue;
    const name = number ? `${path}#${number}` : path;
    if (ts.isClassDeclaration(node) || ts.isInterfaceDeclaration(node)) yield* typeFacts(name, symbol, node, checker);
    else if (ts.isFunctionLike(node) && !ts.isAccessor(node)) yield* signatureFacts(name, node);
    else yield `${name} is ${text(node).replace(/^(export |declare )+/, "")}`;
  }
}

function* typeFacts(path, symbol, node, checker) {
  const isClass = ts.isClassDeclaration(node);
  yield `${path} is ${isClass ? "class" : "interface"}<${node.typeParameters?.map(text).join(", ") ?? ""}>`;
  for (const base of node.heritageClauses?.flatMap((clause) => clause.types) ?? [])
    yield `${path} extends ${text(base)}`;
  const members = checker.getPropertiesOfType(checker.getDeclaredTypeOfSymbol(symbol));
  const statics = isClass ? checker.getPropertiesOfType(checker.getTypeOfSymbol(symbol)) : [];
  const constructors = node.members.filter(ts.isConstructorDeclaration);
  for (const constructor of constructors) yield* signatureFacts(`new ${path}`, constructor);
  for (const member of [...members, ...statics]) {
    const declaration = member.declarations?.[0];
    // Members of built-in bases, such as Error, change with the compiler.
    if (!declaration || declaration.getSourceFile().fileName.includes("/node_modules/")) continue;
    if (ts.isPrivateIdentifier(declaration.name)) continue;
    yield* symbolFacts(
      `${statics.includes(member) ? "static " : ""}${path}.${text(declaration.name)}`,
      member,
      checker,
    );
  }
}

/** The facts of a declaration file. */
export function facts(file = fileURLToPath(new URL("../dist/index.d.ts", import.meta.url))) {
  const program = ts.createProgram([file], { module: ts.ModuleKind.NodeNext, noLib: true, types: [] });
  const checker = program.getTypeChecker();
  const found = checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(file))).flatMap((name) => {
    const symbol = name.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(name) : name;
    const isValue = symbol.flags & ts.SymbolFlags.Value && !name.declarations.some(ts.isTypeOnlyExportDeclaration);
    return [...(isValue ? [`${name.name} is a value`] : []), ...symbolFacts(name.name, symbol, checker)];
  });
  return [...new Set(found)].sort();
}

if (process.argv[1] === fileURLToPath(import.meta.url)) console.log(facts().join("\n"));
