package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"tidemark/e2e/sim/check"
	"tidemark/e2e/sim/network"
	"tidemark/e2e/sim/world"
	"tidemark/internal/base/quantity"
	"tidemark/internal/nbd/nbdclient"
)

// rate lets time pass, and demands that what some hosts send to others meanwhile is between two rates.
func (p *player) rate(args []string, d time.Duration) error {
	from, errFrom := p.world.Find(args[0])
	to, errTo := p.world.Find(args[1])
	least, errLeast := quantity.ParseRate(args[2])
	most, errMost := quantity.ParseRate(args[3])
	if err := errors.Join(errFrom, errTo, errLeast, errMost); err != nil {
		return err
	}
	before := p.world.Sent(from, to)
	p.wait(d)
	bytes := p.world.Sent(from, to) - before
	rate := uint64(float64(bytes) / d.Seconds())
	found := fmt.Sprintf("%s has sent %d bytes to %s: %s/s", args[0], bytes, args[1], quantity.Size(rate))
	if rate < least || rate > most {
		return unmet(errors.New(found))
	}
	p.world.Logf("player", "%s", found)
	return nil
}

// narrow puts one line with a rate and a delay between two sets of hosts.
func (p *player) narrow(args []string, delay time.Duration) error {
	near, errNear := p.world.Find(args[0])
	rate, errRate := quantity.ParseRate(args[2])
	if err := errors.Join(errNear, errRate); err != nil {
		return err
	}
	return p.setLinks(args[:2], network.Link{Delay: delay, Line: world.NewLine(near, rate)})
}

// trickle starts light writers in the background, whose writes must soon reach a site.
func (p *player) trickle(args []string, d time.Duration) error {
	hosts, errHosts := p.world.Find(args[1])
	site, errSite := p.site(args[2], nil)
	rate, errRate := quantity.ParseRate(args[3])
	if err := errors.Join(errHosts, errSite, errRate); err != nil {
		return err
	}
	p.background = append(p.background, p.checker.Trickle(args[0], check.Trickle{From: hosts[0], To: site, Rate: rate, For: d}))
	return nil
}

// noise returns the request that writes bytes which do not compress.
func noise(offsetText, sizeText string) (request, error) {
	offset, errOffset := quantity.ParseSize(offsetText)
	size, errSize := quantity.ParseSize(sizeText)
	return func(ctx context.Context, disk *nbdclient.Conn) error {
		data := make([]byte, size)
		for i := range data {
			data[i] = byte(rand.Uint32())
		}
		return disk.WriteAt(ctx, data, offset, true)
	}, errors.Join(errOffset, errSize)
}
