package server

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"tidemark/internal/base/redact"
)

// A doubt is a value that is well-formed, but cannot mean what the operator intends. `config check` refuses it. A
// process only warns, so that an upgrade stops no site that has run with it.

// doubts collects the doubts about a configuration. The message of each begins with its flag.
type doubts []error

func (d *doubts) add(flag, value string, why error) {
	if why != nil {
		*d = append(*d, fmt.Errorf("--%s %s: %w", flag, value, why))
	}
}

// Doubts returns an error for each value that is well-formed but cannot mean what the operator intends, such as two
// listeners on one port. The configuration must have passed [Config.Validate].
func (cfg *Config) Doubts() []error {
	d := slices.Clone(cfg.notify.doubts)
	d.addURLs("advertise", cfg.advertise, true)
	d.addURLs("nats-url", cfg.NATSURL, false)
	d.addURLs("nats-monitor", cfg.natsMonitor, false)

	listeners := []listener{{"http", cfg.http}, {"cluster-listen", cfg.cluster.listen}}
	switch public := cfg.public; {
	case public.configured():
		address := net.JoinHostPort(public.host, public.port)
		listeners = append(listeners, listener{"listen", address})
		// If --listen and --nats-listen overlap, one socket serves both, so that is no conflict.
		if !overlap(address, cfg.natsListen) {
			listeners = append(listeners, listener{"nats-listen", cfg.natsListen})
		}
	case cfg.NATSURL == "":
		listeners = append(listeners, listener{"nats-listen", cfg.natsListen})
	}
	d.addListeners(listeners, cfg)

	for _, address := range cfg.cluster.join {
		host, _, _ := net.SplitHostPort(address) // it is validated
		d.add("cluster-join", address, checkHost(host, true))
	}
	if file := cfg.auth.guestbook; file != "" {
		if info, err := os.Stat(file); err == nil && info.IsDir() {
			d.add("guestbook", file, errors.New("this is a folder: name a file in it"))
		} else if cfg.lacksFolder(filepath.Dir(file)) {
			d.add("guestbook", file, fmt.Errorf("there is no folder %s", filepath.Dir(file)))
		}
	}
	return d
}

// Doubts returns an error for each value that is well-formed but cannot mean what the operator intends, such as two
// listeners on one port. The configuration must have passed [Gateway.Validate].
func (cfg *Gateway) Doubts() []error {
	var d doubts
	for _, s := range cfg.client.Sites {
		d.addURLs("nats-url", s.URL, false)
	}
	d.addListeners([]listener{{"http", cfg.http.flags.http}}, &Config{data: cfg.data, nbd: cfg.nbd, auth: cfg.http.flags.auth})
	return d
}

// addURLs adds an error to d for each URL in a comma-separated list whose host or port cannot be what the operator
// means. forOthers is set if other hosts connect to these URLs.
func (d *doubts) addURLs(flag, list string, forOthers bool) {
	for one := range strings.SplitSeq(list, ",") {
		if u, err := url.Parse(strings.TrimSpace(one)); err == nil && u.Host != "" {
			d.add(flag, redact.URL(strings.TrimSpace(one)), checkURLHost(u, forOthers))
		}
	}
}

// checkURLHost returns why the host or port of a URL cannot be what the operator means, or nil. forOthers is set if other
// hosts connect to the URL.
func checkURLHost(u *url.URL, forOthers bool) error {
	if strings.Count(u.Host, ":") > 1 && u.Host[0] != '[' {
		if _, err := netip.ParseAddr(u.Hostname()); err == nil || strings.Contains(u.Host, "::") {
			return fmt.Errorf("an IPv6 address needs brackets, like %s://[2001:db8::1]:4222", u.Scheme)
		}
	}
	port, err := strconv.ParseUint(u.Port(), 10, 16)
	hasPort := u.Port() != "" || strings.HasSuffix(u.Host, ":")
	if hasPort && (err != nil || port == 0) {
		return errors.New("the port is 1 to 65535")
	}
	if (u.Scheme == "nats" || u.Scheme == "tls") && strings.Trim(u.Path, "/") != "" {
		return errors.New("NATS ignores what follows the port: put commas between several URLs")
	}
	if u.Hostname() == "" && forOthers {
		return errors.New("the host is missing")
	}
	return checkHost(u.Hostname(), forOthers)
}

// checkHost returns why host cannot be the IP address or the name of one host, or nil. It checks only the form of a
// name, and does not look the name up. An empty host passes. forOthers is set if other hosts connect to this host,
// which rules out 0.0.0.0 and ::.
func checkHost(host string, forOthers bool) error {
	ip, err := netip.ParseAddr(host)
	isIP := err == nil
	ip = ip.Unmap()
	broadcast := netip.AddrFrom4([4]byte{255, 255, 255, 255})
	switch {
	case host == "":
	case isIP && ip.IsUnspecified() && forOthers:
		return fmt.Errorf("%s stands for all addresses of a listener, and others cannot connect to it: write this host's name or address", host)
	case isIP && (ip.IsMulticast() || ip == broadcast):
		return fmt.Errorf("%s is not the address of one host", host)
	case isIP:
	case regexp.MustCompile(`^[0-9.]+$`).MatchString(host):
		return fmt.Errorf("%s is no IPv4 address: write four numbers from 0 to 255, without leading zeroes", host)
	case len(host) > 254 || !regexp.MustCompile(`^(\w([\w-]{0,61}\w)?(\.|$))+$`).MatchString(host):
		return fmt.Errorf("%.80q is neither an address nor a host's name", host)
	}
	return nil
}

// listener is an address with the flag that names it.
type listener struct{ flag, address string }

// addListeners adds an error to d for each listening address that cannot work, and for each pair of addresses that
// overlap. It checks the addresses in all and those of --nbd. It also checks the data folder and the values of
// --http-name.
func (d *doubts) addListeners(all []listener, cfg *Config) {
	info, err := os.Stat(cfg.data)
	if errors.Is(err, syscall.ENOTDIR) || (err == nil && !info.IsDir()) {
		*d = append(*d, fmt.Errorf("--data: %s is not a folder", cfg.data))
	}
	for _, name := range cfg.auth.httpNames {
		d.add("http-name", name, checkHost(name, false))
	}

	for _, address := range cfg.nbd {
		all = append(all, listener{"nbd", address})
	}
	all = slices.DeleteFunc(all, func(l listener) bool { return l.address == "" })
	for i, l := range all {
		path, isUnix := strings.CutPrefix(l.address, UnixPrefix)
		host, _, _ := net.SplitHostPort(l.address) // it is validated
		switch {
		case !isUnix:
			d.add(l.flag, l.address, checkHost(host, false))
		case strings.Contains(path, ","+UnixPrefix), strings.Contains(path, ", "):
			d.add(l.flag, l.address, errors.New("this is one path with a comma: give each address by itself, in a file as a list"))
		case cfg.lacksFolder(filepath.Dir(path)):
			d.add(l.flag, l.address, fmt.Errorf("there is no folder %s", filepath.Dir(path)))
		}
		for _, other := range all[:i] {
			if overlap(other.address, l.address) {
				*d = append(*d, fmt.Errorf("--%s and --%s both listen on %s", other.flag, l.flag, shared(other.address, l.address)))
			}
		}
	}
}

// shared describes, for an error message, the address on which two overlapping listeners would both listen. If only one
// of them listens on all of the host's addresses, the text says that it includes the other.
func shared(a, b string) string {
	takesAll := func(address string) bool {
		host, _, err := net.SplitHostPort(address)
		return err == nil && isWildcard(host)
	}
	if takesAll(b) {
		a, b = b, a
	}
	if takesAll(a) && !takesAll(b) {
		return b + ", which " + a + " includes"
	}
	return b
}

// overlap reports whether two listening addresses conflict, so that only one of them can be opened. An address without
// a host, or with 0.0.0.0 or ::, takes its port on all of the host's IPv4 and IPv6 addresses.
func overlap(a, b string) bool {
	pathA, unixA := strings.CutPrefix(a, UnixPrefix)
	pathB, unixB := strings.CutPrefix(b, UnixPrefix)
	if unixA || unixB {
		return unixA == unixB && filepath.Clean(pathA) == filepath.Clean(pathB)
	}
	split := func(address string) (host, port string) {
		address, _ = nodeAddress(address) // empty for port 0, which takes a free one
		host, port, _ = net.SplitHostPort(address)
		if ip, err := netip.ParseAddr(host); err == nil && ip.IsUnspecified() {
			return "", port
		} else if err == nil {
			return ip.Unmap().String(), port
		}
		return host, port
	}
	hostA, portA := split(a)
	hostB, portB := split(b)
	samePort := portA != "" && portA == portB
	eitherTakesAll := hostA == "" || hostB == ""
	return samePort && (hostA == hostB || eitherTakesAll)
}
