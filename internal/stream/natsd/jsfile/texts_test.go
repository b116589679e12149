package jsfile

import (
	"testing"
)

func TestOnlyAShortageRestartsTheServer(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]bool{
		"JetStream stream 'A > B' critical write error: write 1.blk: no space left on device": true,
		"Filestore [B] Critical write error: open 2.blk: disk quota exceeded":                 true,
		"Filestore [B] Critical write error: write 1.blk: file too large":                     true,
		"Filestore [B] Critical write error: write 1.blk: input/output error":                 false,
		"Error writing the index: no space left on device":                                    false,
	} {
		if FrozenByShortage(line) != want {
			t.Errorf("%q: want %v", line, want)
		}
	}
}
