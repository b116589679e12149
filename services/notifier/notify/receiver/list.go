package receiver

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"

	"tidemark/internal/base/fileio"
)

// receiversMax bounds the receivers of one flag, because one reply carries the records of all.
const receiversMax = 16

// List has the values of a flag. Each is a URL, or @FILE for a file of URLs, which keeps them out of the process list.
type List struct {
	flag    string
	parse   func(string) ([]Receiver, error)
	sources []source
}

// source is one value of a flag.
type source struct {
	value string
	// receivers are those of the last reading that found any.
	receivers []Receiver
	err       error
	// final is set if another reading can find nothing new.
	final bool
}

// Problem says why a value of a flag is not used, or not all of it.
type Problem struct {
	ID, Name string // as of a [Receiver]
	Err      error
}

// NewList returns the list of receivers for the values of a flag, such as "--notify". Each value is a URL, which parse
// turns into receivers, or @FILE for a file of URLs. NewList fails if a URL that is given directly is wrong. It reads
// no file; [List.Read] does that.
func NewList(flag string, values []string, parse func(string) ([]Receiver, error)) (*List, error) {
	l := &List{flag: flag, parse: parse}
	urls := &List{flag: flag, parse: parse}
	for _, value := range values {
		l.sources = append(l.sources, source{value: value})
		if !isFile(value) {
			urls.sources = append(urls.sources, source{value: value})
		}
	}
	if _, problems := urls.Read(); len(problems) > 0 {
		return nil, fmt.Errorf("%s: %w", flag, problems[0].Err)
	}
	return l, nil
}

// isFile reports whether a flag's value has the form @FILE. A URL with an @ mistakenly put before it does not count as
// a file. Errors show the names of files, and so would reveal the secrets in that URL.
func isFile(value string) bool {
	return strings.HasPrefix(value, "@") && !strings.Contains(value, ":/")
}

// Read reads the list's files again, and returns all usable receivers, each with a unique ID and name. problems has an
// entry for each value of the flag that is wrong in whole or in part. If a file no longer yields any receiver, its
// earlier receivers are kept, so that they can be told about that problem. A nil list is empty. Read is not for
// concurrent use.
func (l *List) Read() (all []Receiver, problems []Problem) {
	if l == nil {
		return nil, nil
	}
	named := map[string]int{}
	for i := range l.sources {
		s := &l.sources[i]
		s.read(l.parse)
		err := s.err
		for _, r := range s.receivers {
			switch {
			case slices.ContainsFunc(all, func(other Receiver) bool { return other.ID == r.ID }):
				err = cmp.Or(err, fmt.Errorf("a receiver at %s is given twice", r.Name))
			case len(all) == receiversMax:
				err = cmp.Or(err, fmt.Errorf("it takes at most %d receivers", receiversMax))
			default:
				named[r.Name]++
				if named[r.Name] > 1 {
					r.Name = fmt.Sprintf("%s #%d", r.Name, named[r.Name])
				}
				all = append(all, r)
			}
		}
		if err != nil {
			name := l.flag
			if isFile(s.value) {
				name += " " + OneLine(s.value)
			}
			problems = append(problems, Problem{ID: hash(name), Name: name, Err: err})
		}
	}
	return all, problems
}

// read updates the receivers and the error of one value of a flag, by parsing its URL or by reading its file again. If
// a file yields no receiver, the earlier receivers are kept.
func (s *source) read(parse func(string) ([]Receiver, error)) {
	if s.final {
		return
	}
	if !isFile(s.value) {
		s.receivers, s.err = parse(s.value)
		s.final = true
		return
	}
	file := s.value[1:]
	if info, err := os.Stat(file); err == nil {
		s.final = info.Mode()&(fs.ModeNamedPipe|fs.ModeDevice) != 0 // a second reading would find nothing, or hang
	}
	text, err := fileio.ReadSecret(file)
	var found []Receiver
	if err == nil {
		found, err = parseFile(text, parse)
	}
	s.err = err
	if len(found) > 0 {
		s.receivers = found
	}
}

// parseFile returns the receivers of the good URLs, and the error of the first wrong one.
func parseFile(text string, parse func(string) ([]Receiver, error)) (all []Receiver, first error) {
	for i, line := range strings.Split(text, "\n") {
		for _, raw := range urlsIn(line) {
			some, err := parse(raw)
			all = append(all, some...)
			if err != nil && first == nil {
				first = fmt.Errorf("line %d: %w", i+1, err)
			}
		}
	}
	if len(all) == 0 && first == nil {
		return nil, errors.New("it has no URL")
	}
	return all, first
}

// urlsIn returns the URLs of a line, without its comment. Spaces separate them, but a mail URL may have some in its addresses.
func urlsIn(line string) (urls []string) {
	const invisible = "\ufeff\u200b" // from files that were joined, and from web pages
	for word := range strings.FieldsSeq(strings.Trim(line, invisible)) {
		if word[0] == '#' {
			break
		}
		if last := len(urls) - 1; last >= 0 && Continues(urls[last], word) {
			urls[last] += " " + word
		} else {
			urls = append(urls, word)
		}
	}
	for i := range urls {
		urls[i] = strings.TrimRight(urls[i], ",;")
	}
	return urls
}

var mailWithAddresses = regexp.MustCompile(`^\PL?(?i:smtps?)://.*\?`)

// Continues reports whether a word belongs to the addresses of the mail URL before it.
func Continues(before, word string) bool {
	return mailWithAddresses.MatchString(before) && !strings.Contains(word, "://") && !isFile(word)
}
