package webhook

import (
	"strings"
	"testing"
)

func TestShortenCutsNoCharacter(t *testing.T) {
	fits := strings.Repeat("a", errorBytesMax-1)
	if got := shorten(fits + "ä"); got != fits {
		t.Errorf("it ends with %q", strings.TrimPrefix(got, fits))
	}
}
