package hypervisor

import (
	"context"
	"fmt"

	"github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"
)

// Hostname returns the host's name.
func (c *Conn) Hostname(ctx context.Context) (string, error) {
	return call(ctx, c, c.rpc.ConnectGetHostname)
}

// Version is a version of libvirt: 9.2.0 is 9_002_000.
type Version uint64

func (v Version) String() string { return fmt.Sprintf("%d.%d.%d", v/1_000_000, v/1000%1000, v%1000) }

// ReconnectsNBD reports whether an NBD disk can have <reconnect>.
func (v Version) ReconnectsNBD() bool { return v >= 9_002_000 }

// Version returns the version of the host's libvirt.
func (c *Conn) Version(ctx context.Context) (Version, error) {
	v, err := call(ctx, c, c.rpc.ConnectGetLibVersion)
	return Version(v), err
}

// FreeMemory returns the bytes that new guests can use: free memory, and the caches that the kernel would give up.
func (c *Conn) FreeMemory(ctx context.Context) (uint64, error) {
	return call(ctx, c, func() (uint64, error) {
		const allCells = -1
		// A request for zero statistics returns how many there are.
		_, count, err := c.rpc.NodeGetMemoryStats(0, allCells, 0)
		if err != nil {
			return 0, err
		}
		stats, _, err := c.rpc.NodeGetMemoryStats(count, allCells, 0)
		var kib uint64
		for _, s := range stats {
			if s.Field == "free" || s.Field == "buffers" || s.Field == "cached" {
				kib += s.Value
			}
		}
		return kib << 10, err
	})
}

// Capabilities describes the host, and the kinds of guest that it runs.
func (c *Conn) Capabilities(ctx context.Context) (*libvirtxml.Caps, error) {
	xml, err := call(ctx, c, c.rpc.ConnectGetCapabilities)
	if err != nil {
		return nil, err
	}
	caps := new(libvirtxml.Caps)
	return caps, caps.Unmarshal(xml)
}

// Platform is a kind of guest. An empty field means the host's default.
type Platform struct {
	Type    string // kvm or qemu
	Arch    string
	Machine string
}

// DomainCapabilities describes the emulator, firmware, CPU models and devices of a platform. It fails if the host
// lacks the platform.
func (c *Conn) DomainCapabilities(ctx context.Context, p Platform) (*libvirtxml.DomainCaps, error) {
	xml, err := call(ctx, c, func() (string, error) {
		return c.rpc.ConnectGetDomainCapabilities(nil, optional(p.Arch), optional(p.Machine), optional(p.Type), 0)
	})
	if err != nil {
		return nil, err
	}
	caps := new(libvirtxml.DomainCaps)
	return caps, caps.Unmarshal(xml)
}

// CompareCPU succeeds if the host can provide the CPU that a <cpu> element describes. Its error says what is missing.
func (c *Conn) CompareCPU(ctx context.Context, p Platform, cpuXML string) error {
	return c.do(ctx, func() error {
		_, err := c.rpc.ConnectCompareHypervisorCPU(nil, optional(p.Arch), optional(p.Machine), optional(p.Type), cpuXML,
			uint32(libvirt.ConnectCompareCPUFailIncompatible))
		return err
	})
}

// Network is one of libvirt's virtual networks.
type Network struct {
	libvirtxml.Network
	Active bool
}

// Networks lists the host's virtual networks.
func (c *Conn) Networks(ctx context.Context) ([]Network, error) {
	return call(ctx, c, func() ([]Network, error) {
		refs, _, err := c.rpc.ConnectListAllNetworks(1, 0) // 1: return the list, not only its length; 0: no filter
		if err != nil {
			return nil, err
		}
		var networks []Network
		for _, ref := range refs {
			switch network, err := c.describeNetwork(ref); {
			case err == nil:
				networks = append(networks, network)
			case !hasCode(err, libvirt.ErrNoNetwork):
				return nil, err
			}
		}
		return networks, nil
	})
}

func (c *Conn) describeNetwork(ref libvirt.Network) (Network, error) {
	active, err := c.rpc.NetworkIsActive(ref)
	if err != nil {
		return Network{}, err
	}
	xml, err := c.rpc.NetworkGetXMLDesc(ref, 0)
	if err != nil {
		return Network{}, err
	}
	network := Network{Active: active != 0}
	err = network.Unmarshal(xml)
	return network, err
}

// CreateNetwork starts a transient network, which libvirt forgets when it stops.
func (c *Conn) CreateNetwork(ctx context.Context, xml string) error {
	return c.do(ctx, func() error {
		_, err := c.rpc.NetworkCreateXML(xml)
		return err
	})
}

// DestroyNetwork stops a network, or fails with [ErrNotFound].
func (c *Conn) DestroyNetwork(ctx context.Context, name string) error {
	return c.do(ctx, func() error {
		ref, err := c.rpc.NetworkLookupByName(name)
		if err != nil {
			return err
		}
		return c.rpc.NetworkDestroy(ref)
	})
}

// Interfaces lists the names of the host's network interfaces, which include its bridges.
func (c *Conn) Interfaces(ctx context.Context) ([]string, error) {
	return call(ctx, c, func() ([]string, error) {
		refs, _, err := c.rpc.ConnectListAllInterfaces(1, 0) // 1: return the list, not only its length; 0: no filter
		names := make([]string, len(refs))
		for i, ref := range refs {
			names[i] = ref.Name
		}
		return names, err
	})
}
