package drill

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"uuid"

	"tidemark/internal/guest/definition"
	"tidemark/internal/guest/hypervisor"
	"tidemark/internal/guest/isolation"
)

// subnetAttemptsMax bounds the search for a subnet that the host does not use.
const subnetAttemptsMax = 5

// isolatedNetwork stands in for one real network on one hypervisor.
//
// What libvirt calls an isolated network forwards nothing, but still reaches every service of the host, even if the
// bridge has no address. So each interface also gets a filter of libvirt's. That depends on the host's firewall, so
// the hook adds the filters of package [isolation] to such an interface, before the guest runs.
type isolatedNetwork struct {
	id   uuid.UUID
	macs []string // of its guests
}

func (n isolatedNetwork) name() string { return nameOf(n.id, "net") }

func (n isolatedNetwork) attachment() definition.Network {
	return definition.Network{Kind: definition.Virtual, Name: n.name(), Plain: true, Filter: n.name()}
}

// address returns the address of a host in the network's subnet, a random /24 of 198.18.0.0/15, which is reserved for
// tests. With the real network's subnet, the hypervisor would route production's packets into the drill.
func (n isolatedNetwork) address(host byte) netip.Addr {
	return netip.AddrFrom4([4]byte{198, 18 + n.id[10]&1, n.id[11], host})
}

// hasGuestAt reports whether an address is in the network's subnet, and is not the hypervisor's own.
func (n isolatedNetwork) hasGuestAt(address netip.Addr) bool {
	return netip.PrefixFrom(n.address(0), 24).Contains(address) && address != n.address(1)
}

// xml returns libvirt's definition of the network. It has DHCP, because many guests wait for that while they boot, and
// no DNS, which would be a way out.
func (n isolatedNetwork) xml() string {
	return fmt.Sprintf(`<network ipv6='yes'><name>%s</name><uuid>%s</uuid><bridge name='drill%x' stp='off'/><dns enable='no'/>
<ip address='%s' prefix='24'><dhcp><range start='%s' end='%s'/></dhcp></ip></network>`,
		n.name(), n.id, n.id[12:], n.address(1), n.address(2), n.address(254))
}

// filterXML returns libvirt's definition of the filter that limits what a guest in the isolated network may send:
// address resolution, DHCP, replies to port checks, and frames to the drill's other guests. The hypervisor receives
// broadcasts too, so only the broadcasts that a network needs may pass.
func (n isolatedNetwork) filterXML() string {
	allowed := []string{
		`<mac protocolid='arp'/>`,
		`<ipv6 protocol='icmpv6' dstipaddr='ff02::1:ff00:0' dstipmask='104'/>`,
		`<ip protocol='udp' dstipaddr='255.255.255.255' dstportstart='67'/>`,
		fmt.Sprintf(`<ip protocol='tcp' dstipaddr='%s' dstportstart='%d' dstportend='%d'/>`, n.address(1), isolation.CheckPortFirst, isolation.CheckPortLast),
	}
	for _, text := range n.macs {
		mac, err := net.ParseMAC(text)
		if err != nil || len(mac) != 6 {
			continue
		}
		// A MAC address from a guest's stored definition is not trusted, because it could lead to the hypervisor. libvirt
		// gives the hypervisor's end of an interface an address that begins with fe or fa.
		isMulticast := mac[0]&1 != 0
		mayBeHost := mac[0] == 0xfe || n.isTapOf(mac)
		if !isMulticast && !mayBeHost {
			allowed = append(allowed, fmt.Sprintf(`<mac dstmacaddr='%s'/>`, mac))
		}
	}

	var rules strings.Builder
	for _, match := range allowed {
		fmt.Fprintf(&rules, "<rule action='accept' direction='out' priority='100'>%s</rule>\n", match)
	}
	return fmt.Sprintf("<filter name='%s' chain='root'><uuid>%s</uuid>\n%s<rule action='drop' direction='out' priority='200'><mac/></rule></filter>",
		n.name(), n.id, rules.String())
}

// isTapOf reports whether mac may be the address of the hypervisor's end (the tap device) of a guest's interface.
// libvirt begins that address with fa, instead of the usual fe, if the guest's own address begins with fe.
func (n isolatedNetwork) isTapOf(mac net.HardwareAddr) bool {
	return mac[0] == 0xfa && slices.ContainsFunc(n.macs, func(other string) bool { return strings.HasPrefix(strings.ToLower(other), "fe") })
}

// createNetwork creates an isolated network and its filter, for the guests with the given MAC addresses.
func createNetwork(ctx context.Context, conn *hypervisor.Conn, o owner, macs []string) (n isolatedNetwork, err error) {
	// The subnet is derived from the random ID. libvirt refuses a subnet that is in use, so each attempt has a new ID.
	for range subnetAttemptsMax {
		n = isolatedNetwork{id: o.newUUID(), macs: macs}
		err = conn.CreateNetwork(ctx, n.xml())
		if err == nil || errors.Is(err, hypervisor.ErrUnreachable) {
			break
		}
	}
	if err == nil {
		err = conn.DefineFilter(ctx, n.filterXML())
	}
	if err != nil {
		return n, fmt.Errorf("%s cannot make an isolated network, which needs dnsmasq and libvirt's network filters: %w", conn.URI(), err)
	}
	return n, nil
}

// dial connects to a guest in the isolated network. It connects from the bridge's own address, so it works only on the
// hypervisor itself. It uses the first free port of those that the network's filter allows guests to answer.
func (n isolatedNetwork) dial(ctx context.Context, to netip.AddrPort) (conn net.Conn, err error) {
	for port := uint16(isolation.CheckPortFirst); port <= isolation.CheckPortLast; port++ {
		dialer := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(n.address(1), port))}
		conn, err = dialer.DialContext(ctx, "tcp", to.String())
		if !errors.Is(err, syscall.EADDRINUSE) {
			break
		}
	}
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		return nil, errors.New("only its hypervisor reaches a port in an isolated network: run the drill there, or check the guest's agent")
	}
	// The guest can only accept or refuse. An orderly close would wait for it in vain, and keep the port in use.
	if tcp, ok := conn.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0) // the check has succeeded either way
	}
	return conn, err
}
