package plan

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"tidemark/internal/admin"
	"tidemark/internal/base/configfile"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/lists"
	"tidemark/internal/base/quantity"
	"tidemark/internal/guest/hypervisor"
)

// The limits of a plan that sets none.
const (
	defaultCheckTimeout = 5 * time.Minute
	defaultStopTimeout  = 3 * time.Minute
	defaultHookTimeout  = time.Minute
)

// Read reads a plan in the format that the file's extension names.
func Read(file string) (*Plan, error) {
	path, err := filepath.Abs(file)
	if err != nil {
		return nil, err
	}
	p := &Plan{
		Name: strings.TrimSuffix(filepath.Base(file), filepath.Ext(file)), File: path,
		Check: Check{Timeout: defaultCheckTimeout}, StopTimeout: defaultStopTimeout, Hooks: Hooks{Timeout: defaultHookTimeout},
	}
	if err := configfile.ReadNested(file, p.fields()); err != nil {
		return nil, fault.New(fault.Usage, "%w", err)
	}
	if p.Scope == (admin.Scope{}) {
		return nil, fault.New(fault.Usage, "%s: the key scope is missing: set it to a pool, such as vms, or to POOL/TREE/... or POOL/DIR", file)
	}
	if err := p.resolveGuests(); err != nil {
		return nil, fault.New(fault.Usage, "%s: %w", file, err)
	}
	for _, volume := range p.Volumes {
		if _, err := p.Part(volume); err != nil {
			return nil, fault.New(fault.Usage, "%s: volumes: %.100q is no directory or tree within the scope %s", file, volume, p.Scope)
		}
	}
	return p, nil
}

func (p *Plan) fields() configfile.Fields {
	return configfile.Fields{
		"name":    text(&p.Name),
		"scope":   configfile.Parsed(&p.Scope, admin.ParsePoolScope),
		"sites":   byName(&p.Sites, readSite),
		"groups":  p.readGroups,
		"volumes": texts(&p.Volumes),
		"check":   readCheck(&p.Check),
		"guests":  byName(&p.Checks, readGuest),
		"stop":    section(configfile.Fields{"timeout": duration(&p.StopTimeout), "power-off": configfile.Parsed(&p.PowerOff, parseBool)}),
		"hooks":   readHooks(&p.Hooks),
		"targets": section(configfile.Fields{"data-age": duration(&p.Targets.DataAge), "recovery-time": duration(&p.Targets.RecoveryTime)}),
		"drill": section(configfile.Fields{
			"every":    duration(&p.Drill.Every),
			"networks": byName(&p.Drill.Networks, text),
			"guests":   byName(&p.Drill.Checks, readCheck),
			"hooks":    readHooks(&p.Drill.Hooks),
		}),
	}
}

type reader = func(configfile.Value)

func readSite(s *Site) reader {
	return section(configfile.Fields{
		"gateway":  text(&s.Gateway),
		"networks": byName(&s.Networks, text),
		"machines": byName(&s.Replace.Machines, hardwareName),
		"cpus":     byName(&s.Replace.CPUs, hardwareName),
		"hypervisors": func(v configfile.Value) {
			for _, item := range v.List() {
				uri := item.Text()
				u, err := hypervisor.ParseURI(uri)
				isLibvirtURI := err == nil && strings.HasPrefix(u.Scheme, "qemu")
				if uri != "" && !isLibvirtURI {
					item.Refuse("write a libvirt URI, such as qemu+ssh://root@HOST/system")
				} else if slices.Contains(s.Hypervisors, uri) {
					item.Refuse("it is in the list twice")
				}
				s.Hypervisors = append(s.Hypervisors, uri)
			}
		},
	})
}

func (p *Plan) readGroups(v configfile.Value) {
	for i, item := range v.List() {
		g := Group{Name: "group " + strconv.Itoa(i+1)}
		item.Section(configfile.Fields{"name": text(&g.Name), "guests": texts(&g.Guests), "before": texts(&g.Before), "after": texts(&g.After)})
		if len(g.Guests) == 0 {
			item.Refuse("a group needs guests")
		}
		p.Groups = append(p.Groups, g)
	}
}

// readGuest returns the reader of a guest's section in a plan file. The section has the keys of the guest's check, and
// the key start, which can keep the guest off.
func readGuest(c *Check) reader {
	fields := c.fields()
	fields["start"] = configfile.Parsed(&c.off, func(text string) (bool, error) {
		start, err := parseBool(text)
		return !start, err
	})
	return section(fields)
}

func readCheck(c *Check) reader { return section(c.fields()) }

func (c *Check) fields() configfile.Fields {
	return configfile.Fields{
		"agent": func(v configfile.Value) {
			configfile.Parsed(&c.Agent, parseBool)(v)
			c.agentSet = true
		},
		"port":    configfile.Parsed(&c.Port, parsePort),
		"command": texts(&c.Command),
		"timeout": duration(&c.Timeout),
	}
}

func readHooks(h *Hooks) reader {
	return section(configfile.Fields{
		"before-stop": texts(&h.BeforeStop), "before-start": texts(&h.BeforeStart), "after-start": texts(&h.AfterStart),
		"timeout": duration(&h.Timeout),
	})
}

func section(fields configfile.Fields) reader { return func(v configfile.Value) { v.Section(fields) } }

func text(into *string) reader { return func(v configfile.Value) { *into = v.Text() } }

func texts[List ~[]string](into *List) reader {
	return func(v configfile.Value) { *into = lists.Map(v.List(), configfile.Value.Text) }
}

// byName reads a section whose keys are free names, and each of its values with read.
func byName[T any](into *map[string]T, read func(*T) reader) reader {
	return func(v configfile.Value) {
		*into = map[string]T{}
		v.Each(func(name string, value configfile.Value) {
			var item T
			read(&item)(value)
			(*into)[name] = item
		})
	}
}

func duration(into *time.Duration) reader {
	return configfile.Parsed(into, func(text string) (time.Duration, error) {
		d, err := quantity.ParseDuration(text)
		if err == nil && d <= 0 {
			return 0, errors.New("it must be longer than 0")
		}
		return d, err
	})
}

var hardwarePattern = regexp.MustCompile(`^\w[\w.+-]{0,127}$`)

func hardwareName(into *string) reader {
	return configfile.Parsed(into, func(text string) (string, error) {
		if !hardwarePattern.MatchString(text) {
			return "", errors.New("write one name as libvirt has it, such as pc-q35-7.2 or host-model")
		}
		return text, nil
	})
}

func parseBool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "true", "yes", "on":
		return true, nil
	case "false", "no", "off":
		return false, nil
	}
	return false, errors.New("write true or false")
}

// parsePort returns HOST:PORT or :PORT.
func parsePort(text string) (string, error) {
	if !strings.Contains(text, ":") {
		text = ":" + text
	}
	_, port, _ := net.SplitHostPort(text) // after an error the port is no number
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return "", errors.New("write a TCP port from 1 to 65535, or HOST:PORT")
	}
	return text, nil
}

// resolveGuests replaces each guest's name in the plan's groups and checks with its full name, POOL/DIR. It returns an
// error if a name is outside the scope or is listed twice.
func (p *Plan) resolveGuests() error {
	groupOf := map[string]string{}
	for _, g := range p.Groups {
		for i, guest := range g.Guests {
			name, err := p.Resolve(guest)
			if err != nil {
				return err
			}
			if first, twice := groupOf[name.String()]; twice {
				return fmt.Errorf("guest %s is in %s, and again in %s", name, first, g.Name)
			}
			g.Guests[i] = name.String()
			groupOf[name.String()] = g.Name
		}
	}

	for _, checks := range []*map[string]Check{&p.Checks, &p.Drill.Checks} {
		resolved := map[string]Check{}
		for guest, c := range *checks {
			name, err := p.Resolve(guest)
			if err != nil {
				return err
			}
			if _, twice := resolved[name.String()]; twice {
				return fmt.Errorf("guest %s has two sections", name)
			}
			resolved[name.String()] = c
		}
		*checks = resolved
	}
	return nil
}
