//! Links to other OSDs, and detection of network faults.
//!
//! | behaviour | file |
//! |---|---|
//! | links that lose no message | `link` |
//! | pings on the public network | `public` |
//! | probes of the paths to other machines | `paths` |
//! | the ports that are probed routinely | `port_probes` |
//! | whether an OSD that was marked down may boot again | `reach` |

pub(super) mod link;
pub(super) mod paths;
mod port_probes;
pub(super) mod public;
pub(super) mod reach;
