package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"tidemark/e2e/sim/check"
	"tidemark/e2e/sim/world"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/nbd/nbdclient"
	"tidemark/internal/status/hints"
)

const (
	anyExit = -1
	// These stand for a site, by its role for the first directory that the step names.
	primary = "primary"
	replica = "replica"

	ioUsage = "io EXPORT HOST [REQUEST...]"
	// readBytes bounds the text that a request of io reads.
	readBytes = 512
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

// command runs "SITE: WORDS" or a step io, in the background if the last word is "&".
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
		return errors.Join(fmt.Errorf("the exit code is %d instead of %d", p.last.Code, wantExit), p.last.Err())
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
	if len(words) < 2 || !strings.HasSuffix(words[0], ":") {
		return nil, errors.New("a command begins with its site, as in `east: status`")
	}
	site, err := p.site(strings.TrimSuffix(words[0], ":"), words[1:])
	if err != nil {
		return nil, err
	}
	return p.checker.Start(site, words[1:]), nil
}

// startClient opens an NBD session, and makes the requests of a step io in the background. Unlike a guest, the client
// is unknown to the model, and ends at its first error.
func (p *player) startClient(words []string) (wait func() *world.Process, err error) {
	if len(words) < 3 {
		return nil, errors.New("usage: " + ioUsage)
	}
	hosts, err := p.world.Find(words[2])
	if err != nil {
		return nil, err
	}
	if len(hosts) > 1 {
		return nil, fmt.Errorf("%s has several nodes: name one", words[2])
	}
	client, requests := &world.Process{Args: words}, make([]request, len(words[3:]))
	for i, text := range words[3:] {
		if requests[i], err = parseRequest(text, &client.Stdout); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), check.StepTimeout)
	disk, failure := hosts[0].Dial(ctx, world.NBD, words[1])
	var running sync.WaitGroup
	running.Go(func() {
		defer cancel()
		if failure == nil {
			failure = runRequests(ctx, disk, requests, &client.Stdout)
		}
		if failure != nil {
			client.Code = 1
			fmt.Fprintln(&client.Stderr, failure)
		}
		if ctx.Err() != nil { // a request that hangs must not pass for one that is refused
			client.Code = world.Killed
		}
		p.world.Logf("client", "`%s` exits with %d\n%s%s", hints.Words(words...), client.Code, &client.Stdout, &client.Stderr)
	})
	return func() *world.Process { running.Wait(); return client }, nil
}

type request func(context.Context, *nbdclient.Conn) error

func runRequests(ctx context.Context, disk *nbdclient.Conn, requests []request, out io.Writer) error {
	defer func() { _ = disk.Close(ctx) }() // each write was safe when it was answered
	if disk.ReadOnly() {
		fmt.Fprintln(out, "read-only")
	}
	for _, do := range requests {
		if err := do(ctx, disk); err != nil {
			return err
		}
	}
	return nil
}

func parseRequest(text string, out io.Writer) (request, error) {
	switch words := strings.SplitN(text, " ", 3); {
	case words[0] == "wait" && len(words) == 2:
		d, err := quantity.ParseDuration(words[1])
		return func(context.Context, *nbdclient.Conn) error { time.Sleep(d); return nil }, err
	case words[0] == "write" && len(words) == 3:
		offset, err := quantity.ParseSize(words[1])
		return func(ctx context.Context, disk *nbdclient.Conn) error {
			return disk.WriteAt(ctx, []byte(words[2]+"\x00"), offset, true)
		}, err
	case words[0] == "read" && len(words) == 2:
		offset, err := quantity.ParseSize(words[1])
		return func(ctx context.Context, disk *nbdclient.Conn) error {
			data := make([]byte, readBytes)
			if err := disk.ReadAt(ctx, data, offset); err != nil {
				return err
			}
			found, _, _ := strings.Cut(string(data), "\x00")
			fmt.Fprintln(out, found)
			return nil
		}, err
	}
	return nil, fmt.Errorf("%q is none of 'read OFFSET', 'write OFFSET TEXT' and 'wait TIME'", text)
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
		return unmet(fmt.Errorf("the output does not match `%s`", pattern))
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
