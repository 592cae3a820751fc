//! The kinds that are served: built-in ones, those of CustomResourceDefinitions with their
//! conversion, and those of extension servers.

pub(crate) mod api_services;
pub(crate) mod conversion;
pub(crate) mod crd_controllers;
pub(crate) mod crd_converter;
pub(crate) mod custom_kinds;
pub(crate) mod indexes;
pub(crate) mod kind;
pub(crate) mod rbac_follower;
pub(crate) mod schemas;
pub(crate) mod served_kinds;
