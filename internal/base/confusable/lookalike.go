// Package confusable keeps names apart that people cannot tell from each other: "ü" is one character
// or a "u" with a mark, depending on the keyboard, the editor and the file system that it comes
// from. Whoever asks for a new name is refused one that looks like another; an entry that is applied
// is never refused for it, because replicas must agree with sites that know no such rule, and names
// that exist are found as they are written.
//
// "Disk" and "disk" are two names: everybody sees that, programs use it, and which letters belong
// together differs between languages.
package confusable

import (
	"iter"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"tidemark/internal/base/fault"
)

// Check refuses a new name if it looks like one of those that exist. That it is one of them is for
// the caller to say.
func Check(name string, existing iter.Seq[string]) error {
	composed := norm.NFC.String(name)
	for other := range existing {
		if other != name && norm.NFC.String(other) == composed {
			return fault.New(fault.Exists, "%q looks like a name that exists and is written with other characters: that is %+q, not %+[1]q; use it as it is, or take another name", name, other)
		}
	}
	return nil
}

// CheckPath is [Check] for a directory's path: each step of it leads where an existing one does, or
// looks like none beside it.
func CheckPath(path string, existing iter.Seq[string]) error {
	steps, plain := strings.Split(path, "/"), isPlain(path)
	for other := range existing {
		if plain && isPlain(other) {
			continue // a site may have thousands
		}
		for i, step := range strings.Split(other, "/") {
			if i >= len(steps) {
				break
			}
			if err := Check(steps[i], func(yield func(string) bool) { yield(step) }); err != nil {
				return err
			}
			if step != steps[i] {
				break
			}
		}
	}
	return nil
}

// isPlain reports whether a text is in ASCII: no other such text looks like it.
func isPlain(text string) bool {
	for i := range len(text) {
		if text[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}
