// Package isolation keeps the packets of a drill's guests from their hypervisor, and so from all that lies beyond it.
//
// Rules in netfilter cannot do that. With br_netfilter, a rule that forwards a port also rewrites a packet between two
// guests, after libvirt's network filter has accepted it. And a reload of the firewall may delete any rule. So this
// package uses filters of traffic control (tc), which no firewall changes, and which last as long as their device.
//
// The bridge's filter sees each packet that the bridge passes up to the host, after br_netfilter has rewritten it.
// Without br_netfilter, the rewriting comes later. So the filter also admits only packets that a rule cannot forward:
// Linux routes no frame that was broadcast, and gives NAT no TCP segment that answers a SYN that it has not sent.
package isolation

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/sys/unix"
)

// Port checks connect from these ports, the only ones of the host that guests can answer. They are above those that
// Linux hands out, and are assigned to no service.
const (
	CheckPortFirst = 64896 // a multiple of checkPorts
	CheckPortLast  = CheckPortFirst + checkPorts - 1

	checkPorts = 64
)

// Isolate filters what a guest's tap device and its bridge pass to this host. The bridge's first IPv4 address must be
// the host's in a /24. It needs root, and may be repeated.
func Isolate(bridge, tap string) error {
	host, err := addressOf(bridge)
	if err != nil {
		return fmt.Errorf("bridge %q: %w", bridge, err)
	}
	if err := attach(bridge, bridgeFilter(host)); err != nil {
		return fmt.Errorf("filter the bridge %q with tc: %w", bridge, err)
	}
	if err := attach(tap, tapFilter()); err != nil {
		return fmt.Errorf("filter the device %q with tc: %w", tap, err)
	}
	return nil
}

func addressOf(bridge string) (netip.Addr, error) {
	device, err := net.InterfaceByName(bridge)
	if err != nil {
		return netip.Addr{}, err
	}
	addresses, err := device.Addrs()
	if err != nil {
		return netip.Addr{}, err
	}
	for _, address := range addresses {
		if prefix, err := netip.ParsePrefix(address.String()); err == nil && prefix.Addr().Is4() {
			return prefix.Addr(), nil
		}
	}
	return netip.Addr{}, unix.EADDRNOTAVAIL
}

// Offsets in an Ethernet frame with an IPv4 header that has no options.
const (
	atMAC         = 0 // the destination
	atType        = 12
	atVersion     = 14 // and the header's length
	atFragment    = 20
	atProtocol    = 23
	atSource      = 26
	atDestination = 30
	atPort        = 36 // the destination
	atTCPFlags    = 47
)

// Flags of TCP.
const (
	syn = 0x02
	rst = 0x04
	ack = 0x10
)

const dhcpServerPort = 67

// bridgeFilter admits ARP, broadcasts to a DHCP server, and the answers to port checks. A guest renews its lease by
// broadcast once the server has not answered at its own address.
func bridgeFilter(host netip.Addr) filter {
	address := binary.BigEndian.Uint32(host.AsSlice())
	ipv4 := func(protocol uint32, more ...field) pattern {
		return append(pattern{
			equals(atType, 2, unix.ETH_P_IP),
			equals(atVersion, 1, 0x45),
			{at: atFragment, size: 2, mask: 0x3fff}, // it is no fragment
			equals(atProtocol, 1, protocol),
		}, more...)
	}
	answer := func(mask, flags uint32) pattern {
		return ipv4(unix.IPPROTO_TCP,
			field{at: atSource, size: 4, mask: 0xffffff00, want: address &^ 0xff},
			equals(atDestination, 4, address),
			field{at: atPort, size: 2, mask: 0x10000 - checkPorts, want: CheckPortFirst},
			field{at: atTCPFlags, size: 1, mask: mask, want: flags},
		)
	}
	dhcp := ipv4(unix.IPPROTO_UDP,
		equals(atMAC, 4, 0xffffffff), equals(atMAC+4, 2, 0xffff), equals(atDestination, 4, 0xffffffff), equals(atPort, 2, dhcpServerPort))
	arp := pattern{equals(atType, 2, unix.ETH_P_ARP)}
	return filter{patterns: []pattern{arp, dhcp, answer(syn|ack, syn|ack), answer(rst, rst)}, ifAny: pass, otherwise: drop}
}

// tapFilter drops frames for the addresses 01:80:c2:00:00:0x. A bridge leaves those to the host at the port itself,
// where its own filter does not see them.
func tapFilter() filter {
	linkLocal := pattern{equals(atMAC, 4, 0x0180c200), {at: atMAC + 4, size: 2, mask: 0xfff0}}
	return filter{patterns: []pattern{linkLocal}, ifAny: drop, otherwise: pass}
}
