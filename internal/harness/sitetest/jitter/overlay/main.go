// Overlay copies the Go files below the working directory to a temporary folder, with random
// delays wherever goroutines may meet. It prints the file to pass to go test -overlay.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"log"
	"os"
	"path/filepath"
	"slices"
	"time"
)

func main() {
	odds := flag.Int("odds", 20, "delay one in so many passes of a place")
	longest := flag.Duration("longest", 30*time.Millisecond, "the longest delay")
	flag.Parse()
	if *odds <= 0 || *longest <= 0 {
		log.Fatal("-odds and -longest must be positive")
	}
	var place uint16
	overlay, err := write(func() string {
		place++
		return fmt.Sprintf("jitter_.At(%d, %d, %d); ", place, *odds, *longest)
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(overlay)
}

// write creates the overlay and returns its path. delay returns the next statement to insert.
func write(delay func() string) (string, error) {
	dir, err := os.MkdirTemp("", "jitter")
	if err != nil {
		return "", err
	}
	copies := map[string]string{}
	err = filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" || filepath.Base(filepath.Dir(path)) == "jitter" {
			return err
		}
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if source, err = instrument(path, source, delay); err != nil {
			return err
		}
		if path, err = filepath.Abs(path); err != nil {
			return err
		}
		copies[path] = filepath.Join(dir, fmt.Sprintf("%d.go", len(copies)))
		return os.WriteFile(copies[path], source, 0o600)
	})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, "overlay.json")
	text, err := json.Marshal(map[string]any{"Replace": copies})
	return overlay, errors.Join(err, os.WriteFile(overlay, text, 0o600))
}

// instrument inserts a delay before each statement that synchronises. Line numbers stay.
func instrument(path string, source []byte, delay func() string) ([]byte, error) {
	file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var offsets []int
	for node := range ast.Preorder(file) {
		for _, statement := range statements(node) {
			if synchronises(statement) {
				offsets = append(offsets, int(statement.Pos()-file.FileStart))
			}
		}
	}
	if offsets == nil {
		return source, nil
	}
	slices.Sort(offsets)
	for _, offset := range slices.Backward(offsets) {
		source = slices.Insert(source, offset, []byte(delay())...)
	}
	const imports = `; import jitter_ "tidemark/internal/harness/sitetest/jitter"`
	return slices.Insert(source, int(file.Name.End()-file.FileStart), []byte(imports)...), nil
}

func statements(node ast.Node) []ast.Stmt {
	switch n := node.(type) {
	case *ast.BlockStmt:
		return n.List
	case *ast.CaseClause:
		return n.Body
	case *ast.CommClause:
		return n.Body
	}
	return nil
}

// synchronises guesses by syntax whether a statement, apart from its blocks, meets another goroutine.
func synchronises(statement ast.Stmt) (yes bool) {
	names := []string{"ctx", "cancel", "close", "Close", "Lock", "RLock", "Store", "Inc", "Publish", "PublishMsg", "Respond"}
	ast.Inspect(statement, func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.BlockStmt, *ast.CaseClause, *ast.CommClause, *ast.DeferStmt:
			return false
		case *ast.SelectStmt, *ast.SendStmt:
			yes = true
		case *ast.UnaryExpr:
			yes = yes || n.Op == token.ARROW
		case *ast.Ident:
			yes = yes || slices.Contains(names, n.Name)
		}
		return !yes
	})
	return yes
}
