package layout

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode"
)

// retired maps what to write to the words that it replaces.
var retired = map[string]string{
	"the actor's name":         "who, whom, whoever, nobody, somebody, anybody, everybody",
	"after, or lagging":        "behind",
	"again":                    "anew",
	"missing":                  "wanting",
	"pending":                  "owe, owes, owed, debt, debts",
	"timeout":                  "patience",
	"fencing token":            "tenure, tenures",
	"result, or validate":      "verdict, verdicts, judge, judges, judged, judging",
	"publisher":                "herald, heralds",
	"standby, or what it does": "keeper, keepers",
	"maintain":                 "tend, tends, tended, tending",
	"signal, or notify":        "bell, bells, stir, stirs, stirred",
	"warning":                  "worry, worries, worried",
	"hello, or leave":          "greet, greets, greeted, greeter, greeting, greetings, farewell, farewells",
	"caller":                   "asker, askers",
	"repair":                   "mends, mended, mending, mender, menders",
	"diverged":                 "parted, parting",
	"log, or table":            "ledger, ledgers",
	"client server, or admin":  "reception, attendance",
	"waiter":                   "witness, witnesses",
	"release, or admit":        "let go, lets go, letting go, let in, lets in",
	"quarantined":              "aside",
	"status, or state":         "standing",
	"opening":                  "life, lives",
}

var (
	hump = regexp.MustCompile(`([a-z0-9])([A-Z])`)
	// A comment may quote or link a name that the API or a stored format fixes.
	quoted = regexp.MustCompile("`[^`]*`|\"[^\" ]*\"|\\[[\\w.]+\\]")
	// fixed matches the flags, columns, folders and connection names that releases have fixed, and amounts of lag in output.
	fixed = regexp.MustCompile(`--patience|BEHIND|/aside|called aside|tidemark greeting|" behind"|%s behind its primary`)
	// vagueDuration matches the name of a constant that does not say whether it is a timeout or an interval.
	vagueDuration = regexp.MustCompile(`[a-z](Time|Age)$`)
)

func TestRetiredWordsStayOut(t *testing.T) {
	const root = "../../.."
	check, files := newWordCheck(), 0
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != root && (d.Name()[0] == '.' || d.Name() == "vendor") {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") {
			return err
		}
		file, err := parser.ParseFile(check.fset, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err == nil {
			files++
			check.file(file)
		}
		return err
	})
	if err != nil || files < 100 {
		t.Fatalf("read %d files: %v", files, err)
	}
	for _, found := range check.found {
		t.Error(strings.TrimPrefix(found, root+"/"))
	}
}

// wordCheck finds retired words in declared names, comments and messages.
type wordCheck struct {
	fset    *token.FileSet
	instead map[string]string // by retired word
	found   []string
}

func newWordCheck() *wordCheck {
	c := &wordCheck{fset: token.NewFileSet(), instead: map[string]string{}}
	for instead, words := range retired {
		for word := range strings.SplitSeq(words, ", ") {
			c.instead[word] = instead
		}
	}
	return c
}

func (c *wordCheck) report(at token.Pos, word, instead string) {
	c.found = append(c.found, fmt.Sprintf("%s: for %q write %s", c.fset.Position(at), word, instead))
}

func (c *wordCheck) text(at token.Pos, text string) {
	previous := ""
	for word := range strings.FieldsFuncSeq(strings.ToLower(text), func(r rune) bool { return !unicode.IsLetter(r) && r != '_' }) {
		for _, phrase := range []string{word, previous + " " + word} {
			if instead, ok := c.instead[phrase]; ok {
				c.report(at, phrase, instead)
			}
		}
		previous = word
	}
}

func (c *wordCheck) file(file *ast.File) {
	test := strings.HasSuffix(c.fset.File(file.Pos()).Name(), "_test.go")
	api := !test && (file.Name.Name == "events" || file.Name.Name == "client")
	released := func(name *ast.Ident) bool { return api && name.IsExported() }
	for _, group := range file.Comments {
		words := strings.Fields(quoted.ReplaceAllString(group.Text(), ""))
		if len(words) > 0 && api && token.IsExported(words[0]) { // a doc comment begins with the name
			words = words[1:]
		}
		c.text(group.Pos(), strings.Join(words, " "))
	}
	ast.PreorderStack(file, nil, func(n ast.Node, parents []ast.Node) bool {
		for _, name := range slices.DeleteFunc(declaredBy(n), released) {
			c.text(name.Pos(), hump.ReplaceAllString(name.Name, "$1 $2"))
			if d, ok := parents[len(parents)-1].(*ast.GenDecl); ok && d.Tok == token.CONST && vagueDuration.MatchString(name.Name) {
				c.report(name.Pos(), name.Name, "a name that ends in Timeout, Interval, Delay or the like")
			}
		}
		// A string without a space is a key or a value of some format, and so is a field's tag.
		if s, ok := n.(*ast.BasicLit); ok && !test && s.Kind == token.STRING && strings.Contains(s.Value, " ") {
			if _, tag := parents[len(parents)-1].(*ast.Field); !tag {
				c.text(s.Pos(), fixed.ReplaceAllString(s.Value, ""))
			}
		}
		return true
	})
}

func declaredBy(n ast.Node) (names []*ast.Ident) {
	var variables []ast.Expr
	switch n := n.(type) {
	case *ast.FuncDecl:
		names = append(names, n.Name)
	case *ast.TypeSpec:
		names = append(names, n.Name)
	case *ast.ValueSpec:
		names = append(names, n.Names...)
	case *ast.Field:
		names = append(names, n.Names...)
	case *ast.RangeStmt:
		variables = []ast.Expr{n.Key, n.Value}
	case *ast.AssignStmt:
		if n.Tok == token.DEFINE {
			variables = n.Lhs
		}
	}
	for _, v := range variables {
		if name, ok := v.(*ast.Ident); ok {
			names = append(names, name)
		}
	}
	return names
}

func TestRetiredWordIsNoticed(t *testing.T) {
	for source, want := range map[string]int{
		"package p // waits for whoever is first":                1,
		"// It lets\n// go.\npackage p":                          1,
		"package p // the whole lifetime; see [Client.Patience]": 0,
		"package p; func notedBehind(keeper int) { anew := 1 }":  3,
		"package p; const drainTime, drainTimeout = 1, 2":        1,
		`package p; var a, b = "nobody answers", "behind"`:       1,
		"package events; type Standing struct{ verdict int }":    1,
	} {
		check := newWordCheck()
		file, err := parser.ParseFile(check.fset, "p.go", source, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		if check.file(file); len(check.found) != want {
			t.Errorf("%q: found %q, want %d", source, check.found, want)
		}
	}
}
