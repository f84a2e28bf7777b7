//! The objects of a bucket: browsing, uploading, downloading, copying, moving, versions, the past and deletion.

mod archive;
mod browse;
mod copy;
mod delete;
mod deleted;
mod details;
mod download;
mod incomplete;
mod listing;
mod order;
mod placement;
mod preview;
mod relocate;
mod restore;
mod restore_folder;
mod search;
mod selection;
mod share;
mod tags;
mod target;
mod timeline;
mod upload;
mod versioning;

use super::{Route, routes};

pub static ROUTES: &[Route] = routes![
    GET "objects" => browse::page,
    GET "folder-create" => browse::folder_dialog,
    POST "folder-create" => browse::create_folder,
    GET "incomplete-uploads" => incomplete::dialog,
    POST "incomplete-uploads" => incomplete::abort,
    GET "deleted-objects" => deleted::page,
    GET "folder-restore" => restore_folder::dialog,
    POST "folder-restore-plan" => restore_folder::plan,
    POST "folder-restore" => restore_folder::restore,
    GET "object-search" => search::page,
    GET "object-search-step" => search::step,
    GET "object" => details::page,
    GET "download" => download::download,
    GET "archive-plan" => archive::dialog,
    POST "archive-plan" => archive::dialog,
    POST "archive" => archive::download,
    POST "relocate-plan" => relocate::dialog,
    POST "relocate" => relocate::advance,
    GET "object-share" => share::dialog,
    POST "object-share" => share::create,
    GET "object-tag" => tags::dialog,
    POST "object-tag" => tags::save,
    GET "object-untag" => tags::remove_dialog,
    POST "object-untag" => tags::remove,
    GET "object-restore" => restore::dialog,
    POST "object-restore" => restore::restore,
    GET "object-delete" => delete::object_dialog,
    POST "object-delete" => delete::delete_object,
    GET "prefix-delete" => delete::prefix_dialog,
    POST "prefix-delete" => delete::delete_prefix,
    GET "prefix-undelete" => delete::undelete_dialog,
    POST "prefix-undelete" => delete::undelete,
    POST "selection-plan" => delete::selection_dialog,
    POST "selection-delete" => delete::delete_selection,
    PUT "upload" => upload::put_object,
    POST "upload-start" => upload::start,
    PUT "upload-part" => upload::put_part,
    POST "upload-complete" => upload::complete,
    POST "upload-abort" => upload::abort,
];

/// Whether a route returns the bytes of an object. Such a route must not respond with a console page instead.
pub fn is_download(route: &str) -> bool {
    route == "download"
}
