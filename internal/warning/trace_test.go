package warning

import (
	"go/ast"
	"go/types"
	"iter"
	"slices"
	"strings"
)

// A tracer follows each value that becomes a warning back to its origins, through variables, parameters and results.
// It goes by names, and not by types, so it compiles nothing. Whatever it cannot follow counts as unlisted.
//
// A value becomes a warning if it is stored in a field with a name such as Warnings, or gets one of the types that
// fsm.WarningOf reads.
type tracer struct {
	entries   map[string]int // the number of details, by name
	functions []*ast.FuncDecl
	carriers  []string // the types that WarningOf reads
	visited   map[ast.Expr]bool

	used     map[string]bool
	unlisted []ast.Expr
}

// relayed are the expressions that return a warning which this or another server has made earlier.
var relayed = []string{"r.Header.Get(headerWarnings)", "splitReceipt(data)"}

func trace(files []*ast.File, entries map[string]int) *tracer {
	t := &tracer{entries: entries, visited: make(map[ast.Expr]bool), used: make(map[string]bool)}
	for _, file := range files {
		t.functions = slices.AppendSeq(t.functions, nodesOf[*ast.FuncDecl](file))
	}

	for _, f := range t.named("WarningOf") {
		for clause := range nodesOf[*ast.CaseClause](f) {
			for _, carrier := range clause.List {
				t.carriers = append(t.carriers, types.ExprString(carrier))
			}
		}
	}
	for _, f := range t.functions {
		t.findWarnings(f)
	}
	return t
}

func nodesOf[N ast.Node](root ast.Node) iter.Seq[N] {
	return func(yield func(N) bool) {
		for node := range ast.Preorder(root) {
			if n, ok := node.(N); ok && !yield(n) {
				return
			}
		}
	}
}

// nameOf returns the name of a variable, field, function or method, or "" for another expression.
func nameOf(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}

func isWarningField(e ast.Expr) bool {
	return strings.EqualFold(nameOf(e), "Warnings") || nameOf(e) == "Warning"
}

func (t *tracer) named(name string) []*ast.FuncDecl {
	return slices.DeleteFunc(slices.Clone(t.functions), func(f *ast.FuncDecl) bool { return f.Name.Name != name })
}

// isText reports whether a type is a carrier that is only a text. The exported carriers are structs.
func (t *tracer) isText(e ast.Expr) bool {
	name, isIdent := e.(*ast.Ident)
	return isIdent && !name.IsExported() && slices.Contains(t.carriers, name.Name)
}

// findWarnings follows each value that becomes a warning in f.
func (t *tracer) findWarnings(f *ast.FuncDecl) {
	if results := f.Type.Results; results != nil && t.isText(results.List[0].Type) {
		t.followResult(f, 0)
	}

	for node := range ast.Preorder(f) {
		switch n := node.(type) {
		case *ast.AssignStmt:
			for i, target := range n.Lhs {
				if _, isField := target.(*ast.SelectorExpr); isField && isWarningField(target) {
					t.followAssigned(f, n.Rhs, i)
				}
			}
		case *ast.CompositeLit:
			t.findInLiteral(f, n)
		case *ast.CallExpr:
			if t.isText(n.Fun) {
				t.follow(f, n.Args[0], 0)
			}
		case *ast.ValueSpec:
			if t.isText(n.Type) {
				t.followVariable(f, n.Names[0])
			}
		}
	}
}

func (t *tracer) findInLiteral(f *ast.FuncDecl, literal *ast.CompositeLit) {
	if _, isMap := literal.Type.(*ast.MapType); isMap {
		return
	}

	for _, element := range literal.Elts {
		pair, hasKey := element.(*ast.KeyValueExpr)
		switch {
		case hasKey && isWarningField(pair.Key):
			t.follow(f, pair.Value, 0)
		case !hasKey && slices.Contains(t.carriers, nameOf(literal.Type)):
			t.follow(f, element, 0)
		}
	}
}

// followAssigned follows the value for one target of an assignment. A single call can have the values of all targets.
func (t *tracer) followAssigned(f *ast.FuncDecl, values []ast.Expr, target int) {
	switch len(values) {
	case 0:
	case 1:
		t.follow(f, values[0], target)
	default:
		t.follow(f, values[target], 0)
	}
}

// follow finds the origins of an expression in f. If that is a call, result selects one of its results.
func (t *tracer) follow(f *ast.FuncDecl, e ast.Expr, result int) {
	if t.visited[e] || slices.Contains(relayed, types.ExprString(e)) {
		return
	}
	t.visited[e] = true

	switch e := e.(type) {
	case *ast.Ident:
		t.followVariable(f, e)
	case *ast.CallExpr:
		t.followCall(f, e, result)
	case *ast.CompositeLit:
		t.followAll(f, e.Elts)
	case *ast.TypeAssertExpr: // WarningOf reads a carrier
	default:
		_, isField := e.(*ast.SelectorExpr)
		if isEmpty := types.ExprString(e) == `""`; !isEmpty && !(isField && isWarningField(e)) {
			t.unlisted = append(t.unlisted, e)
		}
	}
}

func (t *tracer) followAll(f *ast.FuncDecl, values []ast.Expr) {
	for _, value := range values {
		t.follow(f, value, 0)
	}
}

func (t *tracer) followCall(f *ast.FuncDecl, call *ast.CallExpr, result int) {
	callee := types.ExprString(call.Fun)
	entry, isEntry := strings.CutPrefix(strings.TrimSuffix(callee, ".With"), "warning.")
	details, isListed := t.entries[entry]
	declared := t.named(nameOf(call.Fun))

	switch {
	case isEntry && isListed && details == len(call.Args):
		t.used[entry] = true
	case callee == "warning.About":
		t.followAll(f, call.Args[1:])
	case t.isText(call.Fun), slices.Contains([]string{"warning.Join", "cmp.Or", "append", "string"}, callee):
		t.followAll(f, call.Args)
	case isEntry, len(declared) == 0:
		t.unlisted = append(t.unlisted, call)
	default:
		for _, g := range declared {
			t.followResult(g, result)
		}
	}
}

// followResult follows one result of f at each of its return statements.
func (t *tracer) followResult(f *ast.FuncDecl, result int) {
	ast.Inspect(f, func(node ast.Node) bool {
		if statement, returns := node.(*ast.ReturnStmt); returns {
			t.followAssigned(f, statement.Results, result)
		}
		_, isOtherFunction := node.(*ast.FuncLit)
		return !isOtherFunction
	})

	if names := namesIn(f.Type.Results); result < len(names) { // a bare return statement has its value
		t.followVariable(f, names[result])
	}
}

func namesIn(fields *ast.FieldList) (names []*ast.Ident) {
	if fields == nil {
		return nil
	}
	for _, field := range fields.List {
		names = append(names, field.Names...)
	}
	return names
}

// followVariable follows each value that f assigns to a variable, or that a caller passes for it.
func (t *tracer) followVariable(f *ast.FuncDecl, variable *ast.Ident) {
	isVariable := func(e ast.Expr) bool {
		name, isIdent := e.(*ast.Ident)
		return isIdent && name.Name == variable.Name
	}
	indexIn := func(names []*ast.Ident) int {
		return slices.IndexFunc(names, func(name *ast.Ident) bool { return isVariable(name) })
	}

	isLocal := variable.Name == "nil" || indexIn(namesIn(f.Type.Results)) >= 0
	for assignment := range nodesOf[*ast.AssignStmt](f) {
		if i := slices.IndexFunc(assignment.Lhs, isVariable); i >= 0 {
			isLocal = true
			t.followAssigned(f, assignment.Rhs, i)
		}
	}
	for spec := range nodesOf[*ast.ValueSpec](f) {
		if i := indexIn(spec.Names); i >= 0 {
			isLocal = true
			t.followAssigned(f, spec.Values, i)
		}
	}

	switch parameter := indexIn(namesIn(f.Type.Params)); {
	case parameter >= 0 && f.Name.Name != "WarningOf":
		t.followArguments(f, parameter)
	case !isLocal:
		t.unlisted = append(t.unlisted, variable)
	}
}

// followArguments follows one parameter of f to all its callers.
func (t *tracer) followArguments(f *ast.FuncDecl, parameter int) {
	parameters := f.Type.Params
	_, isVariadic := parameters.List[len(parameters.List)-1].Type.(*ast.Ellipsis)
	takesRest := isVariadic && parameter == parameters.NumFields()-1

	for _, caller := range t.functions {
		for call := range nodesOf[*ast.CallExpr](caller) {
			switch {
			case nameOf(call.Fun) != f.Name.Name || len(call.Args) <= parameter:
			case takesRest:
				t.followAll(caller, call.Args[parameter:])
			default:
				t.follow(caller, call.Args[parameter], 0)
			}
		}
	}
}
