// Package confusable rejects a new name that looks the same as an existing one. "ü" is either one character or a "u"
// with a combining mark, depending on the keyboard, editor or file system that it comes from. The check applies only to
// requests for new names. Applying an entry never fails for it, because replicas must agree with sites that lack the
// rule. Existing names are looked up exactly as they are written.
//
// "Disk" and "disk" are different names: the difference is visible, programs rely on it, and case folding differs
// between languages.
package confusable

import (
	"iter"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"tidemark/internal/base/fault"
)

// Check returns an error if a new name looks like an existing one but differs from it. The caller checks for an exact
// duplicate.
func Check(name string, existing iter.Seq[string]) error {
	composed := norm.NFC.String(name)
	for other := range existing {
		if other != name && norm.NFC.String(other) == composed {
			return fault.New(fault.Exists,
				"%q looks like a name that exists but has other code points (%+q, not %+[1]q): use that spelling, or choose another name",
				name, other)
		}
	}
	return nil
}

// CheckPath returns an error if a new directory's path could be confused with an existing path. That is the case if an
// element of the new path looks like an existing element below the same parent, but consists of other Unicode code
// points.
func CheckPath(path string, existing iter.Seq[string]) error {
	elements := strings.Split(path, "/")
	ascii := isASCII(path)
	for other := range existing {
		if ascii && isASCII(other) {
			continue // a shortcut, because a site may have thousands of paths
		}
		for i, element := range strings.Split(other, "/") {
			if i >= len(elements) {
				break
			}
			if err := Check(elements[i], slices.Values([]string{element})); err != nil {
				return err
			}
			if element != elements[i] { // the later elements are no siblings
				break
			}
		}
	}
	return nil
}

// isASCII reports whether a text is ASCII. Two different ASCII texts never look the same.
func isASCII(text string) bool {
	for i := range len(text) {
		if text[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}
