// Package textfile reads text files as editors and shells save them. Editors add a byte-order mark, PowerShell's >
// writes UTF-16, lines may end in CR LF or CR alone, and the last word may be followed by spaces, empty lines or no
// newline at all. None of that changes the meaning of a file. Unreadable input is rejected with the reason, and never
// guessed at.
//
// Every file that a user writes or saves is read through this package: tokens, keys, secrets, lists, certificates,
// exports. Use [NewReader] for large files, and [File] or [Read] for the rest.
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

// NewReader returns the text of r as UTF-8 without a byte-order mark, with "\n" as the line ending. Input without a
// byte-order mark is not transcoded, and the caller must check that it is UTF-8.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, transform.Chain(unicodetext.BOMOverride(transform.Nop), lineEnds{}))
}

// lineEnds converts "\r\n" and "\r" to "\n".
type lineEnds struct{ transform.NopResetter }

// Transform implements [transform.Transformer].
func (lineEnds) Transform(dst, src []byte, atEOF bool) (written, read int, err error) {
	for read < len(src) {
		// Copy the text up to the next "\r".
		plain := bytes.IndexByte(src[read:], '\r')
		if plain < 0 {
			plain = len(src) - read
		}
		n := copy(dst[written:], src[read:read+plain])
		written += n
		read += n
		switch {
		case n < plain || (written == len(dst) && read < len(src)):
			return written, read, transform.ErrShortDst
		case read == len(src):
			return written, read, nil
		case read+1 == len(src) && !atEOF:
			return written, read, transform.ErrShortSrc // a "\n" may follow
		}

		// Replace the "\r", together with a "\n" after it.
		dst[written] = '\n'
		written++
		read++
		if read < len(src) && src[read] == '\n' {
			read++
		}
	}
	return written, read, nil
}

// File is [Read] for a file. Its errors include the file's name.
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

// Read returns the whole text of r, without trailing spaces on any line. It returns an error if the text is blank or
// longer than limit bytes.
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

// Check returns an error that explains why data is not UTF-8 text, or nil.
func Check(data []byte) error {
	if bytes.IndexByte(data, 0) >= 0 {
		return errors.New("it holds NUL bytes: it is no text, or UTF-16 without a byte-order mark: save it as UTF-8")
	}
	if !utf8.Valid(data) {
		return errors.New("it is not in UTF-8, but perhaps in Latin-1 or a Windows code page: save it as UTF-8")
	}
	return nil
}

// Word returns the only word of a text, such as a token or a password.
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
