package guest

import (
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

// apply returns a domain's XML with its machine type and CPU replaced as r says. changes describes each replacement for
// the user.
func (r Replacements) apply(text string) (_ string, changes []string) {
	var had hardware
	if xml.Unmarshal([]byte(text), &had) != nil { // invalid XML is reported when the definition is filtered
		return text, nil
	}
	machine := had.Type.Machine
	if to := r.Machines[machine]; to != "" && to != machine {
		changes = append(changes, fmt.Sprintf("the machine type %s in place of %s", to, machine))
		text = withAttributes(text, "domain os type", "machine", to)
	}
	cpu := had.cpu()
	if to := r.CPUs[cpu]; to != "" && to != cpu {
		changes = append(changes, fmt.Sprintf("the CPU %s in place of %s and its features", to, cpu))
		text = withCPU(text, cpu, to)
	}
	return text, changes
}

// withCPU gives a definition another CPU model or mode. It keeps the topology and the NUMA cells. All else was chosen for
// the former model, and may not suit the new one.
func withCPU(text, from, to string) string {
	const cpu = "domain cpu"
	text = withoutElements(text, cpu+" model", cpu+" vendor", cpu+" feature", cpu+" cache", cpu+" maxphysaddr")
	if isCPUMode(from) || isCPUMode(to) {
		text = withAttributes(text, cpu, "check", "", "migratable", "")
	}
	if isCPUMode(to) {
		return withAttributes(text, cpu, "mode", to, "match", "")
	}
	text = withAttributes(text, cpu, "mode", "custom", "match", "exact")
	return withFirstChild(text, cpu, "<model fallback='forbid'>"+html.EscapeString(to)+"</model>")
}
