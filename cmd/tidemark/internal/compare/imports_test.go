package compare

import (
	"bytes"
	"compress/gzip"
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestTheImportedFileIsIncompressible(t *testing.T) {
	p := Plan{Folder: t.TempDir(), Size: LargeBlock}
	if err := p.fill(t.Context(), nil, Load{State: State{Import: true}}); err != nil {
		t.Fatal(err)
	}
	data, _ := os.ReadFile(p.importFile())
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	w.Write(data)
	w.Close()
	if len(data) != LargeBlock || packed.Len() < len(data) {
		t.Errorf("%d bytes are compressed to %d", len(data), packed.Len())
	}
}

func TestAFailedImportHasNoRate(t *testing.T) {
	s := Server{Import: func(ctx context.Context, _ string) *exec.Cmd {
		return exec.CommandContext(ctx, "sh", "-c", `printf 'no\nspace\n' >&2; exit 1`)
	}}
	if got, err := (Plan{Size: hugeBlock}).timeImport(t.Context(), s, Load{block: hugeBlock}); err == nil || !strings.HasSuffix(err.Error(), ": no space") {
		t.Errorf("got %v, %v", got, err)
	}
}
