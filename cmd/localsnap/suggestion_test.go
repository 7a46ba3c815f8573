package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var (
	// formatVerb matches a verb of package fmt, and its explicit argument index.
	formatVerb = regexp.MustCompile(`%[-+# 0-9.]*(?:\[(\d+)\])?[a-zA-Z%]`)
	// safeOperand matches expressions that are quoted, or that hold no text of a user.
	safeOperand = regexp.MustCompile(`^(arguments?|quote\.Argument)\(|\.Export\(\)$|UUID$|^role$`)
)

// Every name that a message formats into a suggested command is quoted for the shell.
func TestSuggestedCommandsQuoteNames(t *testing.T) {
	t.Parallel()
	cli, err := newParser(new(commands))
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, command := range cli.Model.Leaves(true) {
		names = append(names, regexp.QuoteMeta(commandPath(command)))
	}
	// The text before an operand: a command, and then only flags, their values and other operands.
	command := regexp.MustCompile(`(` + strings.Join(names, "|") + `)( --?[a-z-]+( [a-z0-9]+)?| [^ ;,]*%[^ ;,]+)* ([^ ;,]*[=:@/])?$`)
	files, checked := token.NewFileSet(), 0
	check := func(before string, operand ast.Expr) {
		if !command.MatchString(before) {
			return
		}
		checked++
		if text := types.ExprString(operand); !safeOperand.MatchString(text) {
			t.Errorf("%v: %s is part of a suggested command: pass it through quote.Argument", files.Position(operand.Pos()), text)
		}
	}
	err = filepath.WalkDir("../..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || strings.Contains(path, "/integration/") {
			return err
		}
		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err == nil {
			eachOperand(file, check)
		}
		return err
	})
	if err != nil || checked < 10 {
		t.Errorf("%d operands were checked; error: %v", checked, err)
	}
}

// eachOperand calls visit for each string that is formatted into, or appended to, a string literal. It
// passes the part of the literal that precedes the operand.
func eachOperand(file *ast.File, visit func(before string, operand ast.Expr)) {
	for node := range ast.Preorder(file) {
		switch n := node.(type) {
		case *ast.BinaryExpr:
			if n.Op == token.ADD && lastLiteral(n.Y) == "" {
				visit(lastLiteral(n.X), n.Y)
			}
		case *ast.CallExpr:
			at := slices.IndexFunc(n.Args, func(e ast.Expr) bool { return strings.Contains(lastLiteral(e), "%") })
			if at < 0 {
				continue
			}
			format, index := lastLiteral(n.Args[at]), 0
			for _, m := range formatVerb.FindAllStringSubmatchIndex(format, -1) {
				verb := format[m[1]-1]
				if m[2] >= 0 {
					index, _ = strconv.Atoi(format[m[2]:m[3]])
				} else if verb != '%' {
					index++
				}
				if strings.IndexByte("svq", verb) >= 0 && at+index < len(n.Args) {
					visit(format[:m[0]], n.Args[at+index])
				}
			}
		}
	}
}

// lastLiteral returns the string literal with which an expression ends, or "".
func lastLiteral(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.BinaryExpr:
		return lastLiteral(e.Y)
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value)
		return text
	}
	return ""
}
