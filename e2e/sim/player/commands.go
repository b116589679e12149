package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"tidemark/e2e/sim/check"
	"tidemark/e2e/sim/world"
	"tidemark/internal/base/lists"
)

const (
	anyExit = -1
	// These stand for a site, by its role for the first directory that the step names.
	primary = "primary"
	replica = "replica"
)

var firstDirectory = regexp.MustCompile(`^[^/]+/[^/@]+`)

func (p *player) site(name string, args []string) (*world.Site, error) {
	if s := p.world.Site(name); s != nil {
		return s, nil
	}
	sites := p.world.Sites
	operand, found := lists.Find(args, firstDirectory.MatchString)
	if name != primary && name != replica || len(sites) == 0 {
		return nil, fmt.Errorf("there is no site %q", name)
	} else if !found {
		return nil, fmt.Errorf("%s needs a command that names POOL/DIR", name)
	}
	s := p.checker.Primary(firstDirectory.FindString(operand))
	if name == replica {
		s = sites[(slices.Index(sites, s)+1)%len(sites)]
	}
	return s, nil
}

// command runs "SITE: WORDS" or a step io or virsh, in the background if the last word is "&".
func (p *player) command(words []string, wantExit int) error {
	inBackground := words[len(words)-1] == "&"
	if inBackground {
		words = words[:len(words)-1]
	}
	wait, err := p.start(words)
	if err != nil {
		return err
	}
	finish := func() error {
		if p.last = wait(); wantExit == anyExit || p.last.Code == wantExit {
			return nil
		}
		return errors.Join(fmt.Errorf("`%s` must exit with %d", strings.Join(words, " "), wantExit), p.last.Err())
	}
	if inBackground {
		p.background = append(p.background, finish)
		return nil
	}
	return finish()
}

func (p *player) start(words []string) (wait func() *world.Process, err error) {
	if len(words) > 0 && words[0] == "io" {
		return p.startClient(words)
	}
	if len(words) > 0 && words[0] == "virsh" {
		return p.startVirsh(words)
	}
	if len(words) < 2 || !strings.HasSuffix(words[0], ":") {
		return nil, errors.New("a command begins with its site, as in `east: status`")
	}
	site, err := p.site(strings.TrimSuffix(words[0], ":"), words[1:])
	if err != nil {
		return nil, err
	}
	return p.checker.Start(site, words[1:]), nil
}

func (p *player) join() (err error) {
	for _, finish := range p.background {
		err = errors.Join(err, finish())
	}
	p.background = nil
	return err
}

func (p *player) exits(args []string) error {
	code, err := strconv.ParseUint(args[0], 10, 8)
	if err != nil {
		return fmt.Errorf("%q is no exit code", args[0])
	}
	return p.command(args[1:], int(code))
}

// until repeats a command until it succeeds and its output matches a pattern, or does not match one that begins with "!".
func (p *player) until(args []string) error {
	pattern, absent := strings.CutPrefix(args[0], "!")
	return check.Await(check.StepTimeout, func() error {
		if err := p.command(args[1:], 0); err != nil {
			return err
		}
		if absent {
			return p.not([]string{"stdout", pattern})
		}
		return p.match(pattern, p.last.Stdout.String())
	})
}

// match demands that a text matches a pattern. Each named group sets a variable.
func (p *player) match(pattern, text string) error {
	re, err := regexp.Compile("(?m)" + pattern)
	if err != nil {
		return err
	}
	groups := re.FindStringSubmatch(text)
	if groups == nil {
		return unmet(fmt.Errorf("the output does not match `%s`: %.400q", pattern, text))
	}
	for i, name := range re.SubexpNames() {
		if name != "" {
			p.variables[name] = groups[i]
		}
	}
	return nil
}

// pair makes two sites peers for a pool that the first has.
func (p *player) pair(args []string) error {
	const token = "peer.token"
	pool, first, second := args[0], args[1]+":", args[2]+":"
	if err := p.command([]string{first, "mirror", "peer", "create-token", pool, "--out", token}, 0); err != nil {
		return err
	}
	defer os.Remove(token)
	return p.command([]string{second, "mirror", "peer", "import-token", pool, "--token-file", token}, 0)
}
