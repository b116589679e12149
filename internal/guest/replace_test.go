package guest

import "testing"

func TestReplacements(t *testing.T) {
	r := Replacements{Machines: map[string]string{"new": "old"}, CPUs: map[string]string{"EPYC": "host-model", "host-passthrough": "Nehalem"}}
	for _, c := range [][2]string{
		{`<title>new</title><os><type machine='new'>hvm</type></os>`, `<title>new</title><os><type machine="old">hvm</type></os>`},
		{`<cpu match='exact'><model>EPYC</model><vendor>AMD</vendor><topology/><feature name='svm'/></cpu>`, `<cpu mode="host-model"><topology/></cpu>`},
		{`<cpu mode='host-passthrough' check='none' migratable='on'/>`, `<cpu mode="custom" match="exact"><model fallback='forbid'>Nehalem</model></cpu>`},
		{`<cpu><model>qemu64</model></cpu>`, `<cpu><model>qemu64</model></cpu>`},
	} {
		if got, changes := r.apply("<domain>" + c[0] + "</domain>"); got != "<domain>"+c[1]+"</domain>" || (len(changes) == 0) != (c[0] == c[1]) {
			t.Errorf("%s became %s: %q", c[0], got, changes)
		}
	}
}
