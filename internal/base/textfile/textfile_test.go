package textfile

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	unicodetext "golang.org/x/text/encoding/unicode"
)

// saved returns a text as programs save it, by how.
func saved(t *testing.T, text string) map[string]string {
	t.Helper()
	as := map[string]string{
		"plain": text, "mark": "\ufeff" + text,
		"spaces": strings.ReplaceAll(text, "\n", " \t\n") + " ",
		"CR LF":  strings.ReplaceAll(text, "\n", "\r\n"), "CR": strings.ReplaceAll(text, "\n", "\r"),
	}
	for how, order := range map[string]unicodetext.Endianness{"UTF-16LE": unicodetext.LittleEndian, "UTF-16BE": unicodetext.BigEndian} {
		wide, err := unicodetext.UTF16(order, unicodetext.UseBOM).NewEncoder().String(as["CR LF"])
		if err != nil {
			t.Fatal(err)
		}
		as[how] = wide
	}
	return as
}

func TestTextIsReadAsItWasWritten(t *testing.T) {
	text := "eins\nzwei drei Prüfung 😀\n\n" + strings.Repeat("ä long line, ", 2000) + "end\nlast"
	for how, bytes := range saved(t, text) {
		for _, r := range []io.Reader{strings.NewReader(bytes), iotest.OneByteReader(strings.NewReader(bytes)), iotest.DataErrReader(strings.NewReader(bytes))} {
			if got, err := Read(r, 1<<20); err != nil || got != text {
				t.Errorf("%s: %d bytes, %v; want the %d that were saved", how, len(got), err, len(text))
			}
		}
	}
}

func TestLineEnds(t *testing.T) {
	for text, want := range map[string]string{
		"a\r": "a\n", "\r\n": "\n", "\r\r\n": "\n\n", "a\rb\r\nc\nd": "a\nb\nc\nd", "\r\r": "\n\n", "": "",
	} {
		for _, r := range []io.Reader{strings.NewReader(text), iotest.OneByteReader(strings.NewReader(text))} {
			if got, err := io.ReadAll(NewReader(r)); err != nil || string(got) != want {
				t.Errorf("%q is read as %q, %v; want %q", text, got, err, want)
			}
		}
	}
}

func TestTheCauseIsNamed(t *testing.T) {
	for text, cause := range map[string]string{
		"":                            "empty",
		"\ufeff \r\n":                 "empty",
		"t\x00o\x00k\x00e\x00n\x00":   "UTF-16 without a byte-order mark",
		"Pr\xfcfung":                  "not in UTF-8",
		strings.Repeat("x", 101):      "longer than 100 bytes",
		"\xff\xfe" + "a\x00\x00\x00b": "NUL",
	} {
		if got, err := Read(strings.NewReader(text), 100); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("Read(%q) = %q, %v; want an error about %q", text, got, err, cause)
		}
	}
	for text, cause := range map[string]string{
		"one\ntwo": "2 lines", "one two": "a space", "one\u00a0two": "a space", "o\u200bne": "U+200B", " \n": "empty",
	} {
		if got, err := Word(text); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("Word(%q) = %q, %v; want an error about %q", text, got, err, cause)
		}
	}
	if got, err := Word("\n  secret \t\n\n"); err != nil || got != "secret" {
		t.Errorf("the only word is %q, %v", got, err)
	}
}

func TestFileIsNamed(t *testing.T) {
	name := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(name, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := File(name, 100); err == nil || !strings.Contains(err.Error(), name+": it is empty") {
		t.Errorf("an empty file: %v", err)
	}
}
