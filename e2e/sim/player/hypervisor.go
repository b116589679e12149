package main

import (
	"errors"
	"fmt"
	"strings"

	"tidemark/e2e/sim/world"
)

const virshUsage = "virsh SITE VERB DOMAIN"

func (p *player) addHypervisor(args []string) error {
	var major, minor uint64 = 9, 0
	if len(args) > 1 {
		if _, err := fmt.Sscanf(args[1], "%d.%d", &major, &minor); err != nil {
			return fmt.Errorf("%q is no version of libvirt, like 9.0", args[1])
		}
	}
	site, err := p.site(args[0], nil)
	if err != nil {
		return err
	}
	return p.world.AddHypervisor(site, major*1_000_000+minor*1000)
}

func (p *player) hypervisor(name string) (*world.Hypervisor, error) {
	if site := p.world.Site(name); site != nil && site.Hypervisor != nil {
		return site.Hypervisor, nil
	}
	return nil, fmt.Errorf("there is no site %q with a hypervisor", name)
}

func (p *player) define(args []string) error {
	hv, err := p.hypervisor(args[0])
	if err != nil {
		return err
	}
	return hv.Define(args[1], strings.Split(args[2], ","))
}

func (p *player) startVirsh(words []string) (wait func() *world.Process, err error) {
	if len(words) != len(strings.Fields(virshUsage)) {
		return nil, errors.New("usage: " + virshUsage)
	}
	hv, err := p.hypervisor(words[1])
	if err != nil {
		return nil, err
	}
	done := make(chan *world.Process, 1)
	go func() { done <- hv.Virsh(words[2], words[3]) }()
	return func() *world.Process { return <-done }, nil
}
