package natsd

import (
	"os"
	"path/filepath"
	"testing"
)

// TestHealthOfLostStream: a stream that could not be recovered would not be after another
// restart either, which would only take the others away for a while.
func TestHealthOfLostStream(t *testing.T) {
	t.Parallel()
	cfg := config(t.TempDir())
	s := start(t, cfg)
	connect(t, s).publish(1)
	s.Stop()
	if err := os.WriteFile(filepath.Join(s.files.root, testStream, "meta.inf"), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	again := start(t, cfg)
	if err := again.Healthy(); err != nil {
		t.Errorf("it wants to be restarted: %v", err)
	}
	if !again.lost[testStream] {
		t.Error("the stream was recovered: this test shows nothing")
	}
	// What is lost from now on a restart may bring back.
	if err := os.Mkdir(filepath.Join(s.files.root, "LATER"), 0o700); err != nil {
		t.Fatal(err)
	}
	if again.Healthy() == nil {
		t.Error("a stream was lost while the server ran, and it calls itself healthy")
	}
}
