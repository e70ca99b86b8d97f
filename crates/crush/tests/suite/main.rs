//! Tests of maps and mappings, many of them against Ceph's own tools. They are one program, because each program
//! takes long to link.

mod binary;
mod crushtool;
mod edit_oracle;
mod fuzz_smoke;
mod hostile_maps;
mod legal;
mod mapping_golden;
mod mapping_oracle;
mod mappings;
mod movement;
mod osdmaptool;
mod placement_oracle;
mod random_mapping;
mod random_text;
mod tester_oracle;
mod text_errors;
mod text_oracle;
mod upmap_oracle;
