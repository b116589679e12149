<!-- A disk on a gateway's socket, for a domain's <devices>. docs/guides/separate-hosts.md explains it. -->
<disk type='network' device='disk'>
  <driver name='qemu' type='raw' cache='none' discard='unmap' error_policy='report'/>
  <source protocol='nbd' name='vms/db/disk0'>
    <host transport='unix' socket='/run/tidemark-gateway/nbd'/>
  </source>
  <target dev='vda' bus='virtio'/>
</disk>
