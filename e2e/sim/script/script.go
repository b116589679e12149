// Package script reads the simulator's scenarios. e2e/sim/README.md describes their steps.
package script

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"
)

// FailurePrefix begins the line in which the player reports why a scenario has failed.
const FailurePrefix = "FAILED "

// Plan is the file, on each hypervisor, of a plan that moves the guests between them.
const Plan = "/etc/tidemark/plans/vms.toml"

// stepsMax bounds the steps of a scenario, with all repetitions.
const stepsMax = 1 << 20

// Scenario is a parsed file.
type Scenario struct {
	Seed  uint64
	Steps []Step
}

// Step is one line.
type Step struct {
	Line  int
	Words []string
}

// Parse reads a scenario, and unrolls its repetitions.
func Parse(text string) (Scenario, error) {
	p := parser{Seed: 1}
	for i, line := range strings.Split(strings.TrimPrefix(text, "\ufeff"), "\n") {
		words, err := Split(line)
		if err == nil && len(words) > 0 {
			err = p.add(Step{i + 1, words})
		}
		if err != nil {
			return Scenario{}, fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	if len(p.loops) > 0 {
		return Scenario{}, fmt.Errorf("line %d: this repeat has no end", p.loops[0].line)
	}
	if len(p.Steps) == 0 {
		return Scenario{}, errors.New("the scenario has no steps")
	}
	return p.Scenario, nil
}

type parser struct {
	Scenario
	loops []loop // that have not ended
}

type loop struct {
	line, firstStep, count int
	variable               string
}

func (p *parser) add(s Step) (err error) {
	switch rest := strings.Join(s.Words[1:], " "); s.Words[0] {
	case "seed":
		if p.Seed, err = strconv.ParseUint(rest, 10, 64); err != nil {
			return errors.New("usage: seed NUMBER")
		}
	case "repeat":
		number, variable, _ := strings.Cut(rest, " ")
		count, err := strconv.Atoi(number)
		if err != nil || count < 1 || count > stepsMax {
			return errors.New("usage: repeat COUNT [VARIABLE]")
		}
		p.loops = append(p.loops, loop{s.Line, len(p.Steps), count, variable})
	case "end":
		if len(p.loops) == 0 {
			return errors.New("this end has no repeat")
		}
		last := p.loops[len(p.loops)-1]
		p.loops = p.loops[:len(p.loops)-1]
		return p.unroll(last)
	default:
		p.Steps = append(p.Steps, s)
	}
	return nil
}

func (p *parser) unroll(l loop) error {
	body := p.Steps[l.firstStep:]
	if l.firstStep+len(body)*l.count > stepsMax {
		return fmt.Errorf("the scenario has more than %d steps", stepsMax)
	}
	p.Steps = p.Steps[:l.firstStep:l.firstStep]
	for round := range l.count {
		for _, s := range body {
			p.Steps = append(p.Steps, s.With(l.variable, strconv.Itoa(round+1)))
		}
	}
	return nil
}

// With returns the step with a value in place of each ${variable}.
func (s Step) With(variable, value string) Step {
	words := make([]string, len(s.Words))
	for i, word := range s.Words {
		words[i] = strings.ReplaceAll(word, "${"+variable+"}", value)
	}
	return Step{s.Line, words}
}

// Split splits a line into words. As in a shell, quotes keep spaces, and # at the start of a word begins a comment.
func Split(line string) (words []string, err error) {
	var quote rune
	inWord := false
	for _, r := range line {
		if quote == 0 && unicode.IsSpace(r) {
			inWord = false
			continue
		}
		if !inWord && r == '#' {
			break
		}
		if !inWord {
			words, inWord = append(words, ""), true
		}
		switch {
		case r == quote:
			quote = 0
		case quote == 0 && (r == '\'' || r == '"'):
			quote = r
		default:
			words[len(words)-1] += string(r)
		}
	}
	if quote != 0 {
		return nil, errors.New("a quote is not closed")
	}
	return words, nil
}
