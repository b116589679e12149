package natsd

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"tidemark/internal/base/fault"
)

// A gateway whose key was revoked tries again several times a second, for as long as it runs.
func TestRepeatedRefusalIsLoggedOnce(t *testing.T) {
	var out strings.Builder
	log := newServerLog(Config{Log: slog.New(slog.NewTextHandler(&out, nil))})
	for attempt := range 50 {
		for _, format := range []string{
			`[fd00::4]:%[1]d - cid:%[1]d - authentication error - Nkey "UA"`,
			`[fd00::4]:%[1]d - cid:%[1]d - authentication error - Nkey "UB"`,
			`[fd00::5]:%[1]d - cid:%[1]d - authentication error - Nkey "UB"`,
			`10.0.0.4:%[1]d - cid:%[1]d - TLS handshake error: read tcp 10.0.0.1:4222->10.0.0.4:%[1]d: i/o timeout`,
		} {
			log.Errorf(format, 40000+attempt)
		}
	}
	if lines := strings.Count(out.String(), "refused a connection"); lines != 4 {
		t.Errorf("%d lines for four hosts and keys", lines)
	}
}

// To a client, a block that cannot be read looks like missing messages, and a repair would drop them.
func TestBlockThatCannotBeReadIsReported(t *testing.T) {
	t.Parallel()
	dir, blocks, _ := stoppedJournal(t, 9<<20)
	s := start(t, config(dir))
	c, block := connect(t, s), filepath.Join(blocks, "1.blk")
	if err := errors.Join(s.ReadFailure(), os.Remove(block), os.Symlink(block, block)); err != nil { // not even root can open that
		t.Fatal(err)
	}
	if _, err := c.stream.GetMsg(t.Context(), 1); err == nil {
		t.Fatal("the server had the block in memory: this test shows nothing")
	}
	if err := s.ReadFailure(); fault.CodeOf(err) != fault.NotReady || !errors.Is(err, syscall.ELOOP) {
		t.Errorf("the failure: %v", err)
	}
}
