package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"tidemark/internal/base/lists"
)

var patternLine = regexp.MustCompile(`(?m)^# (finding|timeline): (.*?)\s*$`)

// knownFault is a defect of Tidemark that is not fixed yet. Its scenario has comments with patterns, by which the
// explorer recognises it: "# finding:" for the finding, and any number of "# timeline:" for what has led to it.
type knownFault struct {
	name     string
	rare     bool // its scenario fails only in some orders of goroutines
	finding  *regexp.Regexp
	timeline []*regexp.Regexp
}

func parseKnownFault(scenario string) (f knownFault, err error) {
	for _, line := range patternLine.FindAllStringSubmatch(scenario, -1) {
		pattern, err := regexp.Compile("(?m)" + line[2])
		if err != nil {
			return f, err
		}
		if line[1] == "finding" {
			f.finding = pattern
		} else {
			f.timeline = append(f.timeline, pattern)
		}
	}
	f.rare = strings.Contains(scenario, "\n# rare\n")
	return f, nil
}

func readKnownFaults(files []string) (all []knownFault, err error) {
	for _, file := range files {
		scenario, err := readScenario(file)
		if err != nil {
			return nil, err
		}
		f, err := parseKnownFault(scenario)
		if err == nil && f.finding == nil {
			err = errors.New(`it needs a line "# finding: PATTERN"`)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		f.name = nameOf(file)
		all = append(all, f)
	}
	return all, nil
}

func (f knownFault) explains(r result) bool {
	return r.finding != "" && f.finding.MatchString(r.finding) &&
		!slices.ContainsFunc(f.timeline, func(p *regexp.Regexp) bool { return !p.Match(r.timeline) })
}

// knownAs returns the name of the known fault that explains a result, or "".
func (s *simulator) knownAs(r result) string {
	f, _ := lists.Find(s.known, func(f knownFault) bool { return f.explains(r) })
	return f.name
}
