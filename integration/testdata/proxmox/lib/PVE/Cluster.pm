# Stands in for Proxmox's module; see Storage.pm.
package PVE::Cluster;

use strict;
use warnings;

sub cfs_update { return }
sub get_clinfo { return { nodename => 'a', cluster => { name => 'test' } } }

1;
