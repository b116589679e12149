//nolint:revive // go-libvirt names and documents these methods
package libvirt

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/digitalocean/go-libvirt"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/stableid"
)

func (c *Client) Disconnect() error { return c.conn.Close() }

func (c *Client) ConnectGetLibVersion() (uint64, error) {
	return ask(c, func(d *Daemon) (uint64, error) { return d.Version, nil })
}

func (c *Client) ConnectGetHostname() (string, error) {
	return ask(c, func(d *Daemon) (string, error) { return d.Name, nil })
}

func (c *Client) ConnectGetCapabilities() (string, error) {
	return ask(c, func(d *Daemon) (string, error) {
		return fmt.Sprintf("<capabilities><host><uuid>%s</uuid></host></capabilities>", stableid.OfHost(d.Name)), nil
	})
}

func (c *Client) ConnectGetDomainCapabilities(_, _, _, _ libvirt.OptString, _ libvirt.ConnectGetDomainCapabilitiesFlags) (string, error) {
	return constant(c, "<domainCapabilities><path>"+emulator+"</path><domain>kvm</domain><arch>x86_64</arch></domainCapabilities>")
}

func (c *Client) ConnectDomainXMLToNative(_, _ string, _ uint32) (string, error) {
	return constant(c, emulator)
}

func (c *Client) NodeGetMemoryStats(_, _ int32, _ uint32) ([]libvirt.NodeGetMemoryStats, int32, error) {
	stats, err := constant(c, []libvirt.NodeGetMemoryStats{{Field: "free", Value: 64 << 20}})
	return stats, 1, err
}

func (*Client) ConnectListAllNetworks(int32, libvirt.ConnectListAllNetworksFlags) ([]libvirt.Network, uint32, error) {
	return nil, 0, nil
}

func (*Client) ConnectListAllInterfaces(int32, libvirt.ConnectListAllInterfacesFlags) ([]libvirt.Interface, uint32, error) {
	return nil, 0, nil
}

func (*Client) DomainListAllSnapshots(libvirt.Domain, int32, uint32) ([]libvirt.DomainSnapshot, int32, error) {
	return nil, 0, nil
}

func (*Client) DomainListAllCheckpoints(libvirt.Domain, int32, uint32) ([]libvirt.DomainCheckpoint, int32, error) {
	return nil, 0, nil
}

func (*Client) DomainHasManagedSaveImage(libvirt.Domain, uint32) (int32, error) { return 0, nil }

func (*Client) DomainGetJobStats(libvirt.Domain, libvirt.DomainGetJobStatsFlags) (int32, []libvirt.TypedParam, error) {
	return 0, nil, nil
}

func (*Client) QEMUDomainAgentCommand(libvirt.Domain, string, int32, uint32) (libvirt.OptString, error) {
	return nil, failure(libvirt.ErrArgumentUnsupported, "argument unsupported: QEMU guest agent is not configured")
}

func (c *Client) ConnectListAllDomains(_ int32, flags libvirt.ConnectListAllDomainsFlags) ([]libvirt.Domain, uint32, error) {
	refs, err := ask(c, func(d *Daemon) ([]libvirt.Domain, error) {
		listed := slices.DeleteFunc(slices.Clone(d.domains), func(dom *Domain) bool {
			return flags == libvirt.ConnectListDomainsPaused && (dom.vm == nil || dom.vm.Running())
		})
		return lists.Map(listed, (*Domain).ref), nil
	})
	return refs, uint32(len(refs)), err
}

func (c *Client) DomainLookupByName(name string) (libvirt.Domain, error) {
	return ask(c, func(d *Daemon) (libvirt.Domain, error) {
		dom, err := d.Domain(name)
		return dom.ref(), err
	})
}

func (c *Client) DomainLookupByUUID(id libvirt.UUID) (libvirt.Domain, error) {
	return askDomain(c, libvirt.Domain{UUID: id}, func(dom *Domain) (libvirt.Domain, error) { return dom.ref(), nil })
}

func (c *Client) DomainDefineXML(text string) (libvirt.Domain, error) {
	return ask(c, func(d *Daemon) (libvirt.Domain, error) {
		dom, err := d.Define(text)
		return dom.ref(), err
	})
}

func (c *Client) DomainCreateXML(text string, flags libvirt.DomainCreateFlags) (libvirt.Domain, error) {
	return ask(c, func(d *Daemon) (libvirt.Domain, error) {
		dom, err := d.add(text)
		if err == nil {
			err = dom.start(flags&libvirt.DomainStartPaused != 0)
		}
		return dom.ref(), err
	})
}

func (c *Client) DomainCreateWithFlags(ref libvirt.Domain, flags uint32) (libvirt.Domain, error) {
	return askDomain(c, ref, func(dom *Domain) (libvirt.Domain, error) {
		err := dom.start(flags&uint32(libvirt.DomainStartPaused) != 0)
		return dom.ref(), err
	})
}

func (c *Client) DomainCreate(ref libvirt.Domain) error   { return c.tell(ref, (*Domain).Start) }
func (c *Client) DomainShutdown(ref libvirt.Domain) error { return c.tell(ref, (*Domain).Shutdown) }
func (c *Client) DomainDestroy(ref libvirt.Domain) error  { return c.tell(ref, (*Domain).Destroy) }
func (c *Client) DomainSuspend(ref libvirt.Domain) error  { return c.tell(ref, (*Domain).Suspend) }
func (c *Client) DomainResume(ref libvirt.Domain) error   { return c.tell(ref, (*Domain).Resume) }

func (c *Client) DomainUndefineFlags(ref libvirt.Domain, _ libvirt.DomainUndefineFlagsValues) error {
	return c.tell(ref, (*Domain).undefine)
}

func (c *Client) DomainGetXMLDesc(ref libvirt.Domain, flags libvirt.DomainXMLFlags) (string, error) {
	return askDomain(c, ref, func(dom *Domain) (string, error) {
		if dom.vm == nil || flags&libvirt.DomainXMLInactive != 0 {
			return format(dom.config), nil
		}
		return format(dom.vm.live), nil
	})
}

func (c *Client) DomainSetMetadata(ref libvirt.Domain, _ int32, element, prefix, namespace libvirt.OptString, where libvirt.DomainModificationImpact) error {
	return c.tell(ref, func(dom *Domain) error {
		text := func(s libvirt.OptString) string { return strings.Join(s, "") }
		setMetadata(dom.config, text(namespace), text(prefix), text(element))
		if dom.vm != nil && where&libvirt.DomainAffectLive != 0 {
			setMetadata(dom.vm.live, text(namespace), text(prefix), text(element))
		}
		return dom.writeFiles()
	})
}

func (c *Client) DomainGetState(ref libvirt.Domain, _ uint32) (state, reason int32, _ error) {
	err := c.tell(ref, func(dom *Domain) error {
		switch {
		case dom.vm == nil:
			state = int32(libvirt.DomainShutoff)
		case dom.vm.Running():
			state = int32(libvirt.DomainRunning)
		default:
			state, reason = int32(libvirt.DomainPaused), int32(dom.vm.reason)
		}
		return nil
	})
	return state, reason, err
}

func (c *Client) is(ref libvirt.Domain, holds func(*Domain) bool) (int32, error) {
	return askDomain(c, ref, func(dom *Domain) (int32, error) {
		if holds(dom) {
			return 1, nil
		}
		return 0, nil
	})
}

func (c *Client) DomainIsActive(ref libvirt.Domain) (int32, error) {
	return c.is(ref, func(dom *Domain) bool { return dom.vm != nil })
}

func (c *Client) DomainIsPersistent(ref libvirt.Domain) (int32, error) {
	return c.is(ref, func(dom *Domain) bool { return dom.persistent })
}

func (c *Client) DomainGetAutostart(ref libvirt.Domain) (int32, error) {
	return c.is(ref, func(dom *Domain) bool { return dom.Autostart })
}

func (c *Client) DomainSetAutostart(ref libvirt.Domain, on int32) error {
	return c.tell(ref, func(dom *Domain) error { dom.Autostart = on != 0; return nil })
}

func (c *Client) DomainGetDiskErrors(ref libvirt.Domain, _, _ uint32) ([]libvirt.DomainDiskError, int32, error) {
	failed, err := askDomain(c, ref, func(dom *Domain) ([]libvirt.DomainDiskError, error) {
		if dom.vm == nil || dom.vm.failed == nil {
			return nil, nil
		}
		return []libvirt.DomainDiskError{{Disk: dom.vm.failed.target}}, nil
	})
	return failed, int32(len(failed)), err
}

// QEMUDomainMonitorCommand answers only query-blockstats.
func (c *Client) QEMUDomainMonitorCommand(ref libvirt.Domain, _ string, _ uint32) (string, error) {
	return askDomain(c, ref, func(dom *Domain) (string, error) {
		if dom.vm == nil {
			return "", errNotRunning
		}
		stats := lists.Map(dom.vm.Drives, func(k *Drive) string {
			return fmt.Sprintf(`{"qdev":"/machine/peripheral/%s/virtio-backend","stats":{"failed_wr_operations":%d}}`, k.alias, k.failures)
		})
		return `{"return":[` + strings.Join(stats, ",") + "]}", nil
	})
}

// SubscribeEvents sends only the events of I/O errors that did not pause the guest.
func (c *Client) SubscribeEvents(ctx context.Context, _ libvirt.DomainEventID, _ libvirt.OptDomain) (<-chan any, error) {
	s := &subscriber{events: make(chan any, eventsMax)}
	err := c.call(func(d *Daemon) error {
		d.subscribers = append(d.subscribers, s)
		return nil
	})
	go func() {
		select {
		case <-ctx.Done():
		case <-c.lost:
		}
		s.gone = true
		close(s.events)
	}()
	return s.events, err
}
