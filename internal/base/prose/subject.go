package prose

import (
	"strconv"
	"strings"
)

// The words around a rendered subject.
const (
	subjectStart = "directory "
	subjectEnd   = ": "
)

// Subject returns the start of a text that is about a directory. It is rendered as "directory NAME: ".
func Subject(directory string) Text { return Text(mark + strconv.Quote(directory) + mark) }

// About returns an error that is about a directory.
func About(directory string, err error) error { return Errorf("%s%w", Subject(directory), err) }

// Without returns the text without its subject, if that is a directory which the reader has been told already.
func (t Text) Without(directory string) Text {
	return Text(strings.TrimPrefix(string(t), string(Subject(directory))))
}
