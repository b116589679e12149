package events

import (
	"go/ast"
	"go/constant"
	"go/parser"
	"go/token"
	"go/types"
	"testing"
)

func TestGatesLiveForOneRelease(t *testing.T) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "level.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	declared, err := new(types.Config).Check("events", files, []*ast.File{file}, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range declared.Scope().Names() {
		gate, ok := declared.Scope().Lookup(name).(*types.Const)
		if !ok || name == "LevelOldest" || name == "LevelNewest" {
			continue
		}
		switch level, _ := constant.Uint64Val(gate.Val()); {
		case level <= uint64(LevelOldest):
			t.Errorf("every supported release has reached %s: delete it, and the code for processes below it", name)
		case level > uint64(LevelNewest):
			t.Errorf("this release has not reached its own gate %s: raise LevelNewest", name)
		}
	}
}
