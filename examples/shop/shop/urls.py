"""The shop's routes."""

from django.urls import path

from shop import views

urlpatterns = [
    path("", views.index, name="index"),
    path("cart", views.add_to_cart),
    path("orders", views.place_order),
    path("orders/<slug:order_id>", views.show_order, name="order"),
    path("photos", views.upload_photo),
    path("photos/<slug:photo_id>", views.show_photo, name="photo"),
    path("reviews", views.submit_review),
    path("sweep", views.sweep),
]
