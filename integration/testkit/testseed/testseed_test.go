package testseed

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// exemption begins a comment on a line whose random numbers must not follow the seed. The reason comes after it.
const exemption = "// own seed: "

// rules match the calls and loops with which a test would miss either the fixed seed or the fresh ones.
var rules = []struct {
	pattern *regexp.Regexp
	advice  string
}{
	{regexp.MustCompile(`^rand\.(N|Int\w*|Uint\w*|\w*Float\d+|Perm|Shuffle|Read|Text)[(\[]`), "use a generator from testseed.Rand"},
	{regexp.MustCompile(`^rand\.New(PCG|Source)\((\d|.*time\.Now)`), "use testseed.Rand"},
	{regexp.MustCompile(`^rapid\.(Check|MakeCheck)\(|^quick\.Check`), "use testseed.Check"},
	{regexp.MustCompile(`^flag\.\w+\((&\w+, )?"[^"]*seed"`), "use testseed.Flag"},
	{regexp.MustCompile(`^for seed := range (\d|uint64\()|^for seed := (\d|uint64\(\d)`), "use testseed.Range"},
}

// violations returns one message for each place in a source file that breaks a rule.
func violations(t *testing.T, name, source string) (found []string) {
	t.Helper()
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(source, "\n")
	ast.Inspect(file, func(node ast.Node) bool {
		var text string
		switch node := node.(type) {
		case *ast.FuncDecl:
			return !strings.HasPrefix(node.Name.Name, "Benchmark")
		case *ast.CallExpr:
			text = types.ExprString(node)
		case *ast.RangeStmt, *ast.ForStmt:
			text = source[files.Position(node.Pos()).Offset:files.Position(node.End()).Offset]
		default:
			return true
		}
		at := files.Position(node.Pos())
		for _, rule := range rules {
			if rule.pattern.MatchString(text) && !strings.Contains(lines[at.Line-1], exemption) {
				found = append(found, fmt.Sprintf("%s: %s, or end the line with %q and a reason", at, rule.advice, exemption))
			}
		}
		return true
	})
	return found
}

func TestAllSeedsComeFromHere(t *testing.T) {
	t.Parallel()
	const root = "../../.."
	checked := 0
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "bin", "data", "dist"}, entry.Name()) {
			return filepath.SkipDir
		}
		if !strings.HasSuffix(path, "_test.go") {
			return nil
		}
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		checked++
		for _, message := range violations(t, path, string(source)) {
			t.Error(message)
		}
		return nil
	})
	if err != nil || checked < 100 {
		t.Fatalf("checked %d files: %v", checked, err)
	}
}

func TestRules(t *testing.T) {
	t.Parallel()
	for statement, want := range map[string]int{
		`x := rand.Uint64()`:                                1,
		`x := rand.N[int](5)`:                               1,
		`rand.Shuffle(n, swap)`:                             1,
		`x := rand.New(rand.NewPCG(1, 2))`:                  1,
		`x := rand.NewPCG(uint64(time.Now().Unix()), 0)`:    1,
		`rapid.Check(t, property)`:                          1,
		`x := flag.Uint64("story-seed", 0, "")`:             1,
		`for seed := range uint64(9) {}`:                    1,
		`for seed := uint64(0); seed < 9; seed++ {}`:        1,
		`x := rand.New(rand.NewPCG(seed, 2)).Uint64()`:      0,
		`x := flag.Uint64("seeds", 9, "")`:                  0,
		`for seed := range testseed.Range(t, 9) {}`:         0,
		`x := rand.IntN(9) // own seed: it seeks a free ID`: 0,
	} {
		if got := violations(t, "x_test.go", "package x\nfunc f() {\n"+statement+"\n}"); len(got) != want {
			t.Errorf("%s: got %q, want %d violations", statement, got, want)
		}
	}
}

var printDraws = flag.Bool("print-draws", false, "TestDraws prints its numbers, and starts no process")

// Each source yields the same numbers in each process, unless the variable changes.
func TestDraws(t *testing.T) {
	if *printDraws {
		var drawn uint64
		Check(t, func(t *rapid.T) { drawn += rapid.Uint64().Draw(t, "number") })
		fmt.Println(drawn, Rand(t, 0).Uint64(), slices.Collect(Range(t, 1)), *Flag("some-seed", ""))
		return
	}
	draws := func(value string) []string {
		cmd := exec.Command(os.Args[0], "-test.run=^TestDraws$", "-print-draws")
		cmd.Env = append(os.Environ(), Variable+"="+value)
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return strings.Fields(string(out))[:4]
	}
	first, second, fresh := draws(""), draws(""), draws("77")
	for i := range first {
		if first[i] != second[i] || first[i] == fresh[i] {
			t.Errorf("source %d yields %s and %s by default, and %s with another seed", i, first[i], second[i], fresh[i])
		}
	}
}
