// Package textfile reads text as people and their programs save it. Editors put a byte-order
// mark in front, PowerShell's > writes UTF-16, lines end in CR LF or CR alone, and behind the
// last word come spaces, empty lines or no newline at all: none of that changes what a file
// says. What cannot be read is refused with its cause, never guessed.
//
// Every file that a person writes or saves is read here: tokens, keys, secrets, lists,
// certificates, exports. [NewReader] is for what is large, [File] and [Read] for the rest.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"

	unicodetext "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// NewReader returns the text of r in UTF-8 without a mark, its lines ended by "\n" alone. Without
// a mark the bytes are taken as they are: whether they are UTF-8 is for the caller to see.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, transform.Chain(unicodetext.BOMOverride(transform.Nop), lineEnds{}))
}

// lineEnds makes "\n" of "\r\n" and of "\r".
type lineEnds struct{ transform.NopResetter }

// Transform implements [transform.Transformer].
func (lineEnds) Transform(dst, src []byte, atEOF bool) (written, read int, err error) {
	for read < len(src) {
		plain := bytes.IndexByte(src[read:], '\r')
		if plain < 0 {
			plain = len(src) - read
		}
		n := copy(dst[written:], src[read:read+plain])
		written, read = written+n, read+n
		switch {
		case n < plain || written == len(dst) && read < len(src):
			return written, read, transform.ErrShortDst
		case read == len(src):
			return written, read, nil
		case read+1 == len(src) && !atEOF:
			return written, read, transform.ErrShortSrc // a "\n" may follow
		}
		dst[written] = '\n'
		written++
		read++
		if read < len(src) && src[read] == '\n' {
			read++
		}
	}
	return written, read, nil
}

// File returns what [Read] does of a file; its errors name it.
func File(name string, limit int64) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }() // only read
	text, err := Read(f, limit)
	if err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return text, nil
}

// Read returns the whole text of r, which has at most limit bytes and says something. No line of
// it has spaces behind its last word.
func Read(r io.Reader, limit int64) (string, error) {
	data, err := io.ReadAll(io.LimitReader(NewReader(r), limit+1))
	if err != nil {
		return "", err
	}
	if int64(len(data)) > limit {
		return "", fmt.Errorf("it is longer than %d bytes", limit)
	}
	if err := Check(data); err != nil {
		return "", err
	}
	var text strings.Builder
	for line := range strings.SplitAfterSeq(string(data), "\n") {
		line, ended := strings.CutSuffix(line, "\n")
		text.WriteString(strings.TrimRightFunc(line, unicode.IsSpace))
		if ended {
			text.WriteByte('\n')
		}
	}
	if strings.Trim(text.String(), "\n") == "" {
		return "", errors.New("it is empty")
	}
	return text.String(), nil
}

// Check says why bytes are no text in UTF-8, if they are not.
func Check(data []byte) error {
	if bytes.IndexByte(data, 0) >= 0 {
		return errors.New("it holds NUL bytes: it is no text, or UTF-16 without a byte-order mark: save it as UTF-8")
	}
	if !utf8.Valid(data) {
		return errors.New("it is not in UTF-8, but perhaps in Latin-1 or a Windows code page: save it as UTF-8")
	}
	return nil
}

// Word returns the only word of a text, as a token or a password is one.
func Word(text string) (string, error) {
	text = strings.TrimSpace(text)
	if lines := strings.Count(text, "\n") + 1; lines > 1 {
		return "", fmt.Errorf("it has %d lines where one word is expected", lines)
	}
	for _, r := range text {
		switch {
		case unicode.IsSpace(r):
			return "", errors.New("there is a space in it where one word is expected")
		case !unicode.IsPrint(r):
			return "", fmt.Errorf("there is an invisible character (%U) in it", r)
		}
	}
	if text == "" {
		return "", errors.New("it is empty")
	}
	return text, nil
}
