package hints

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"tidemark/internal/base/fault"
)

func TestCommandsInLogsNameTheirSite(t *testing.T) {
	var out strings.Builder
	east := Place{Site: "east", URL: "tls://east:4222"}
	log := LogAt(slog.New(slog.NewTextHandler(&out, nil)), func() Place { return east })
	err := fmt.Errorf("open: %w", fault.New(fault.Busy, "see %s, or %s", east.Command("df"), Place{Site: "west"}.Step("status")))
	log.With("advice", Command("scrub")).Warn("it fails", "error", err, "image", "tidemark status", "local", Command("mend"))
	const want = `advice="tidemark --only-at east scrub" error="open: see tidemark --only-at east df, or tidemark --only-at west status" ` +
		`image="tidemark status" local="tidemark mend"` + "\n"
	if !strings.HasSuffix(out.String(), want) {
		t.Errorf("%swant %s", &out, want)
	}
}
