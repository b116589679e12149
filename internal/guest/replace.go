package guest

import (
	"cmp"
	"encoding/xml"
	"fmt"
	"html"
	"slices"
	"strings"
)

// Replacements map the hardware that definitions name to what a host has.
type Replacements struct {
	Machines map[string]string
	// CPUs has models, and the modes that need none, such as host-model.
	CPUs map[string]string
}

func isCPUMode(name string) bool {
	return slices.Contains([]string{"host-model", "host-passthrough", "maximum"}, name)
}

// hardware is the part of a definition that [Replacements] change.
type hardware struct {
	Type struct {
		Machine string `xml:"machine,attr"`
	} `xml:"os>type"`
	CPU struct {
		Mode  string `xml:"mode,attr"`
		Model string `xml:"model"`
	} `xml:"cpu"`
}

func (h hardware) cpu() string {
	if isCPUMode(h.CPU.Mode) {
		return h.CPU.Mode
	}
	return strings.TrimSpace(h.CPU.Model)
}

// apply returns a definition with the replacements, and names each that it has made.
func (r Replacements) apply(text string) (_ string, changes []string) {
	var had hardware
	if xml.Unmarshal([]byte(text), &had) != nil { // the filter says what is wrong with it
		return text, nil
	}
	if from := had.Type.Machine; cmp.Or(r.Machines[from], from) != from {
		changes = append(changes, fmt.Sprintf("the machine type %s in place of %s", r.Machines[from], from))
		text = withAttributes(text, "domain os type", "machine", r.Machines[from])
	}
	if from := had.cpu(); cmp.Or(r.CPUs[from], from) != from {
		changes = append(changes, fmt.Sprintf("the CPU %s in place of %s and its features", r.CPUs[from], from))
		text = withCPU(text, from, r.CPUs[from])
	}
	return text, changes
}

// withCPU keeps the topology and the NUMA cells. All else was chosen for the former model, and may not suit this one.
func withCPU(text, from, to string) string {
	const cpu = "domain cpu"
	text = withoutElements(text, cpu+" model", cpu+" vendor", cpu+" feature", cpu+" cache", cpu+" maxphysaddr")
	if isCPUMode(from) || isCPUMode(to) {
		text = withAttributes(text, cpu, "check", "", "migratable", "")
	}
	if isCPUMode(to) {
		return withAttributes(text, cpu, "mode", to, "match", "")
	}
	return withFirstChild(withAttributes(text, cpu, "mode", "custom", "match", "exact"), cpu, "<model fallback='forbid'>"+html.EscapeString(to)+"</model>")
}
