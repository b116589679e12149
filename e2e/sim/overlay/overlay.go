// Package overlay builds the simulator with changed copies of source files, through `go build -overlay`. Neither the
// installed Go nor the checkout is changed, and no other build sees the copies.
//
// A patch is a txtar archive. Each of its files is either a new file, or a list of hunks as in a unified diff. A hunk
// begins with a line "@@", which may have a comment. It has no line numbers: its old lines must occur exactly once.
package overlay

import (
	"cmp"
	"context"
	_ "embed"
	"encoding/json"
	"fmt"
	"go/version"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/tools/txtar"
)

// goRelease is the release of Go whose scheduler goPatch was written for. Hunks that still apply to another release do
// not show that they still have the same effect.
const goRelease = "go1.27"

//go:embed go.txtar
var goPatch []byte

//go:embed tidemark.txtar
var tidemarkPatch []byte

// Files has the new content of source files, by their paths.
type Files map[string]string

// OfGo returns the simulator's changes to the installed Go.
func OfGo(ctx context.Context) (Files, error) {
	out, err := exec.CommandContext(ctx, "go", "env", "GOVERSION", "GOROOT").Output()
	if err != nil {
		return nil, fmt.Errorf("go env: %w", err)
	}
	installed, root, _ := strings.Cut(strings.TrimSpace(string(out)), "\n")
	return ofGo(installed, root)
}

func ofGo(installed, root string) (Files, error) {
	const remedy = "install " + goRelease + ", or adapt e2e/sim/overlay"
	if name, _, _ := strings.Cut(installed, " "); version.Lang(name) != goRelease {
		return nil, fmt.Errorf("the simulator does not fit %s: %s", installed, remedy)
	}
	files := Files{}
	if err := files.Apply(filepath.Join(root, "src"), goPatch); err != nil {
		return nil, fmt.Errorf("the simulator does not fit %s: %s: %w", installed, remedy, err)
	}
	return files, nil
}

// AddTidemark adds the simulator's changes to the checkout at root.
func (f Files) AddTidemark(root string) error { return f.Apply(root, tidemarkPatch) }

// Apply adds the changes of a patch, whose paths are relative to root.
func (f Files) Apply(root string, patch []byte) error {
	for _, file := range txtar.Parse(patch).Files {
		path := filepath.Join(root, file.Name)
		hunks, isChange := strings.CutPrefix(string(file.Data), "@@")
		if !isChange {
			f[path] = hunks
			continue
		}
		source, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		text := cmp.Or(f[path], string(source))
		for hunk := range strings.SplitSeq(strings.TrimRight(hunks, "\n"), "\n@@") {
			before, after := sides(hunk)
			switch first := strings.Index(text, before); {
			case first < 0:
				return fmt.Errorf("%s lacks these lines:%s", file.Name, before)
			case first != strings.LastIndex(text, before):
				return fmt.Errorf("%s has these lines more than once:%s", file.Name, before)
			}
			text = strings.Replace(text, before, after, 1)
		}
		f[path] = text
	}
	return nil
}

// sides returns the old and the new text of a hunk. Both begin and end with a line break, so only whole lines match.
func sides(hunk string) (before, after string) {
	before, after = "\n", "\n"
	for _, line := range strings.Split(hunk, "\n")[1:] {
		text := line[min(1, len(line)):] + "\n"
		if !strings.HasPrefix(line, "+") {
			before += text
		}
		if !strings.HasPrefix(line, "-") {
			after += text
		}
	}
	return before, after
}

// Build compiles a main package with these files, and writes the program to out.
func (f Files) Build(ctx context.Context, pkg, out string) error {
	folder, err := os.MkdirTemp("", "tidemark-overlay-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(folder)
	copies := map[string]string{}
	for path, text := range f {
		copies[path] = filepath.Join(folder, strconv.Itoa(len(copies)))
		if err := os.WriteFile(copies[path], []byte(text), 0o600); err != nil {
			return err
		}
	}
	index := filepath.Join(folder, "overlay.json")
	text, _ := json.Marshal(map[string]any{"Replace": copies}) // strings always encode
	if err := os.WriteFile(index, text, 0o600); err != nil {
		return err
	}
	// A changed runtime shares nothing with other builds. Without debug information, it compiles faster.
	build := exec.CommandContext(ctx, "go", "build", "-overlay", index, "-tags", "simulator", "-trimpath", "-buildvcs=false",
		"-gcflags=all=-dwarf=false", "-ldflags=-w", "-o", out, pkg)
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOGC=400")
	if messages, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build the simulator: %w\n%s", err, messages)
	}
	return nil
}
