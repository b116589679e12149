package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/e2e/sim/check"
	"tidemark/e2e/sim/kernel"
	"tidemark/e2e/sim/network"
	"tidemark/e2e/sim/world"
	"tidemark/internal/base/quantity"
)

// kind is a kind of step. In its usage, brackets mark an optional word, and dots any number of words.
type kind struct {
	usage string
	do    func(args []string) error
}

func (p *player) kinds() []kind {
	w, c := p.world, p.checker
	return []kind{
		{"site NAME [FLAG...]", func(a []string) error { return w.AddSite(a[0], 1, a[1:]) }},
		{"cluster NAME [FLAG...]", func(a []string) error { return w.AddSite(a[0], 3, a[1:]) }},
		{"gateway NAME [FLAG...]", func(a []string) error { return w.AddGateway(a[0], a[1:]) }},
		{"hypervisor SITE [VERSION]", p.addHypervisor},
		{"pair POOL SITE SITE", p.pair},
		{"inbox", p.addInbox},
		{"password PASSWORD", p.setPassword},
		{"file NAME [LINE...]", setFile},
		{"received KIND [COUNT]", p.received},
		{"move SITE", func(a []string) error { return w.Move(a[0]) }},

		{"guest IMAGE[,IMAGE] HOSTS [PACE]", p.guest},
		{"reconnects", func([]string) error { w.Reconnects = true; return nil }},
		{"burst IMAGE SIZE", p.burst},
		{"rush IMAGE FLUSHES [steady]", p.rush},
		{"trickle SCOPE HOST SITE RATE TIME", timed(p.trickle)},
		{"writes IMAGE", func(a []string) error { return unmet(c.AwaitWrites(a[0], check.StepTimeout)) }},
		{"shutdown IMAGE", func(a []string) error { c.StopGuest(a[0]); return nil }},
		{"write IMAGE HOSTS", p.write},
		{"look IMAGE HOSTS", p.look},
		{"has SITE IMAGE", p.has},
		{"domain SITE NAME IMAGE[,IMAGE]", p.define},
		{virshUsage, func(a []string) error { return p.command(append([]string{"virsh"}, a...), 0) }},
		{ioUsage, func(a []string) error { return p.command(append([]string{"io"}, a...), 0) }},

		{"try COMMAND...", p.try},
		{"exits CODE COMMAND...", p.exits},
		{"until PATTERN COMMAND...", p.until},
		{"stdout PATTERN", func(a []string) error { return p.match(a[0], p.last.Stdout.String()) }},
		{"stderr PATTERN", func(a []string) error { return p.match(a[0], p.last.Stderr.String()) }},
		{"join", func([]string) error { return p.join() }},
		{"interrupt", func([]string) error { c.Interrupt(); return nil }},
		{"! STEP...", p.not},

		{"kill HOSTS", p.each(w.Kill)},
		{"powercut HOSTS [HOSTS...]", p.cutPower},
		{"reboot SITE", p.each(w.Reboot)},
		{"restart-libvirt SITE TIME", timed(p.restartLibvirt)},
		{"stop HOSTS", p.each(w.Stop)},
		{"start HOSTS", p.each(w.Start)},
		{"save-disk HOSTS", p.each(w.SaveDisk)},
		{"revert-disk HOSTS", p.each(c.RevertDisk)},
		{"freeze HOSTS", p.each(w.Freeze)},
		{"thaw HOSTS", p.each(w.Thaw)},
		{"fill HOSTS [FREE]", p.fill},
		{"free HOSTS", p.each(w.Free)},
		{"syncs HOSTS HOW", p.syncs},
		{"unmount HOSTS", p.each(w.Unmount)},
		{"mount HOSTS", p.each(w.Mount)},
		{"lose FOLDER NUMBER", func(a []string) error { return w.LoseObject(a[0], a[1]) }},
		{"cut HOSTS [HOSTS]", func(a []string) error { return p.setLinks(a, network.Link{Cut: true}) }},
		{"heal HOSTS [HOSTS]", func(a []string) error { return p.setLinks(a, network.Link{}) }},
		{"reset HOSTS [HOSTS]", func(a []string) error { return p.eachLink(a, w.ResetLink) }},
		{"slow HOSTS [HOSTS] DELAY", timed(func(a []string, d time.Duration) error { return p.setLinks(a, network.Link{Delay: d}) })},
		{"narrow HOSTS HOSTS RATE DELAY", timed(p.narrow)},
		{"clock HOSTS OFFSET", timed(p.clock)},

		{"wait TIME", timed(func(_ []string, d time.Duration) error { p.wait(d); return nil })},
		{"skip TIME", timed(func(_ []string, d time.Duration) error { return w.Skip(d) })},
		{"rate HOSTS HOSTS LEAST MOST TIME", timed(p.rate)},
		{"now VARIABLE", func(a []string) error { p.variables[a[0]] = w.Now().Format(time.RFC3339Nano); return nil }},

		{"audit", func([]string) error { c.Audit(); return nil }},
		{"audit-messages", p.auditMessages},
		{"recover", func([]string) error { return errors.Join(w.EndFaults(), p.join(), c.Recover()) }},
		{"measure", func([]string) error { return c.Measure() }},
		{"flat", func([]string) error { return c.DemandFlat() }},
	}
}

func (p *player) do(words []string) error {
	if strings.HasSuffix(words[0], ":") {
		return p.command(words, 0)
	}
	for _, k := range p.kinds() {
		usage := strings.Fields(k.usage)
		if usage[0] != words[0] {
			continue
		}
		if len(words) < len(usage)-strings.Count(k.usage, " [") || len(words) > len(usage) && !strings.Contains(k.usage, "...") {
			return errors.New("usage: " + k.usage)
		}
		return k.do(words[1:])
	}
	return fmt.Errorf("there is no step %q; a command begins with its site, as in `east: status`", words[0])
}

// unmetError is the error of a step whose expectation does not hold.
type unmetError struct{ error }

func unmet(err error) error {
	if err == nil {
		return nil
	}
	return unmetError{err}
}

// not demands that an expectation does not hold. A mistake in the step is still a failure.
func (p *player) not(words []string) error {
	err := p.do(words)
	if errors.As(err, new(unmetError)) {
		return nil
	}
	if err == nil {
		return fmt.Errorf("`%s` holds", strings.Join(words, " "))
	}
	return err
}

// try runs a command or a rush, which may fail.
func (p *player) try(words []string) error {
	if words[0] != "rush" {
		return p.command(words, anyExit)
	}
	if err := p.do(words); !errors.As(err, new(unmetError)) {
		return err
	}
	return nil
}

// timed parses the last word of a step as a duration, which may have a sign.
func timed(do func(args []string, d time.Duration) error) func([]string) error {
	return func(args []string) error {
		text, negative := strings.CutPrefix(strings.TrimPrefix(args[len(args)-1], "+"), "-")
		d, err := quantity.ParseDuration(text)
		if err != nil {
			return err
		}
		if negative {
			d = -d
		}
		return do(args[:len(args)-1], d)
	}
}

// each calls do for each host that the first word of a step names.
func (p *player) each(do func(*world.Host) error) func([]string) error {
	return func(args []string) error {
		hosts, err := p.world.Find(args[0])
		for _, h := range hosts {
			err = errors.Join(err, do(h))
		}
		return err
	}
}

// wait lets time pass. A long wait shows in the timeline, because a silent player counts as hung.
func (p *player) wait(d time.Duration) {
	const piece = 2 * time.Minute
	for ; d > piece; d -= piece {
		time.Sleep(piece)
		p.world.Logf("player", "%s more to wait", d-piece)
	}
	time.Sleep(d)
}

func (p *player) clock(args []string, offset time.Duration) error {
	return p.each(func(h *world.Host) error { return p.world.SetClock(h, offset) })(args)
}

func (p *player) restartLibvirt(args []string, takes time.Duration) error {
	return p.each(func(h *world.Host) error { return p.world.RestartLibvirt(h, takes) })(args)
}

func (p *player) fill(args []string) (err error) {
	var free uint64
	if len(args) > 1 {
		if free, err = quantity.ParseSize(args[1]); err != nil {
			return err
		}
	}
	return p.each(func(h *world.Host) error { return p.world.Fill(h, free) })(args)
}

func (p *player) cutPower(args []string) error {
	var all []*world.Host
	for _, name := range args {
		hosts, err := p.world.Find(name)
		if err != nil {
			return err
		}
		all = append(all, hosts...)
	}
	return p.checker.CutPower(all)
}

func (p *player) syncs(args []string) (err error) {
	to := kernel.Syncs{Fail: args[1] == "fail"}
	if !to.Fail && args[1] != "work" {
		if to.Delay, err = quantity.ParseDuration(args[1]); err != nil {
			return err
		}
	}
	return p.each(func(h *world.Host) error { return p.world.SetSyncs(h, to) })(args)
}

func (p *player) setLinks(args []string, to network.Link) error {
	return p.eachLink(args, func(a, b *world.Host) error { return p.world.SetLink(a, b, to) })
}

// eachLink calls do for the links between two sets of hosts. The second is by default the rest of the world.
func (p *player) eachLink(args []string, do func(a, b *world.Host) error) error {
	these, err := p.world.Find(args[0])
	those := p.world.Hosts
	if err == nil && len(args) > 1 {
		those, err = p.world.Find(args[1])
	}
	for _, a := range these {
		for _, b := range those {
			if !slices.Contains(these, b) {
				err = errors.Join(err, do(a, b))
			}
		}
	}
	return err
}

func (p *player) guest(args []string) error {
	if len(args) == 2 {
		args = []string{args[0], args[1], "500ms"}
	}
	return timed(func(args []string, pace time.Duration) (err error) {
		var hosts []*world.Host
		if args[1] != primary {
			hosts, err = p.world.Find(args[1])
		}
		if err == nil {
			p.checker.StartGuest(strings.Split(args[0], ","), hosts, max(pace, time.Millisecond))
		}
		return err
	})(args)
}

func (p *player) burst(args []string) error {
	bytes, err := quantity.ParseSize(args[1])
	p.checker.Burst(args[0], int(bytes))
	return err
}

func (p *player) rush(args []string) error {
	flushes, err := strconv.Atoi(args[1])
	if err != nil || flushes < 1 {
		return fmt.Errorf("%q is no number of flushes", args[1])
	}
	return unmet(p.checker.Rush(args[0], flushes, len(args) > 2))
}

func (p *player) write(args []string) error {
	if err := p.guest([]string{args[0], args[1], "10ms"}); err != nil {
		return err
	}
	defer p.checker.StopGuest(args[0])
	return unmet(p.checker.AwaitWrites(args[0], check.StepTimeout))
}

func (p *player) look(args []string) error {
	return p.each(func(h *world.Host) error { p.checker.Look(args[0], h); return nil })(args[1:])
}

func (p *player) has(args []string) error {
	site, err := p.site(args[0], args[1:])
	if err != nil {
		return err
	}
	return unmet(p.checker.AwaitCopy(site, args[1]))
}
