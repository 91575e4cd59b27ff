from django.urls import path
from ratings import views

urlpatterns = [path("events", views.handle_event)]
